"""The live page of the network, which every node draws from its own data.

    peers.py        the links and the messages of each peer     read while a visitor watches
    views.py        leader, votes, finality and seal of a view  read while a visitor watches
    auctions.py     open auctions, and the rows of the others   read while a visitor watches
    scoreboard.py   follows each award to its payment           updated in every final view
    followed.py     an award's progress, and a loss's payment   a part of the scoreboard
    income.py       books the keepers' income and penalties     a part of the scoreboard
    ranking.py      net results, and their curves               a part of the scoreboard
    outcomes.py     stores each change, and words its event     updated in every final view
    history.py      the stored auctions and transactions        updated in every final view
    explorer.py     finds accounts and auctions                 read for each search
    policy_names.py the policies of a devnet's keepers          read while a visitor watches

The scoreboard also works without a visitor, because the chains' tables keep an execution or a
penalty for one view only. The page's files are in keeper/web/page.
"""
