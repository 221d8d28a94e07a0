"""The rules that only venues before contract version 7 need, because they close at their own feed.

outvoted.py            records the prices during an award, which show a close at a wrong feed
outvoted_charges.py    charges the owner its advantage from such a close
lagging_feeds.py       delays a deleveraging until the venue's feed is near the agreed price
"""
