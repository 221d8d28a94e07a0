"""A real daemon accepts and mines the transactions with which the rules answer a rise of fees."""

from dataclasses import replace
from itertools import islice

from keeper.chain.bitcoin.encoding import Reader, address, locking_script
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.transactions import read_transaction
from keeper.devnet.nodes.litecoind import run_litecoind
from tests.support.bitcoin.fee_rise import BUSY_RATE, calm_ledger, offers
from tests.support.bitcoin.model import COIN
from tests.support.bitcoin.vault import require_litecoind, signed
from tests.support.signing.keys import deal

LEDGER = "litecoin-regtest"
FLAGS = ("-mempoolreplacement=1", f"-blockmintxfee={BUSY_RATE / COIN:.8f}", "-paytxfee=0.001")
AMOUNT = COIN // 10


async def received_within_16_blocks(daemon):
    group, shares = deal(3, 4)
    env = calm_ledger(LEDGER)
    env.key(group.x_only)
    txid = await daemon.pay(address(env.network, env.home(0).locking), COIN)
    raw = bytes.fromhex(await daemon.call("getrawtransaction", txid))
    env.block(read_transaction(Reader(raw))[0])
    await daemon.mine()
    payee = await daemon.call("getnewaddress", "", "bech32")
    env.decide(b"\x01" * 32, "Release", 0, AMOUNT, locking_script(env.network, payee)[2:])
    sent = set()
    for package in islice(offers(env), 16):
        for spend in package:
            if spend.transaction.txid not in sent:
                await daemon.call("sendrawtransaction", signed(spend, shares).encode().hex())
                sent.add(spend.transaction.txid)
        await daemon.mine()
    assert len(sent) == 2
    return await daemon.received(payee)


async def test_a_withdrawal_is_mined_by_a_replacement_or_a_child(tmp_path, monkeypatch):
    require_litecoind()
    async with run_litecoind(tmp_path, None, *FLAGS) as daemon:
        for replaces in (True, False):
            monkeypatch.setitem(NETWORKS, LEDGER, replace(NETWORKS[LEDGER], supports_rbf=replaces))
            assert await received_within_16_blocks(daemon) == AMOUNT
