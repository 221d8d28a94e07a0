"""The real deployment code sets up a chain under Amsterdam's gas prices."""

from dataclasses import replace

import pytest
import rlp

from keeper.chain.rpc import RpcError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts import decode_result, encode_call
from keeper.devnet.batch_sender import BatchSender
from keeper.network.deploy.contracts import NewMarket, deploy_chain, install_committee
from keeper.settings.parameters import Parameters
from keeper.transactions.calls import BatchCall, contract_address
from keeper.venues.close_contract import CREATE2_DEPLOYER
from tests.support.contracts import E8, NETWORK, USD, ContractEnv, members
from tests.support.gas.amsterdam import Machine, Transaction, node_process

pytestmark = pytest.mark.npm
CHAIN, SECRET, BLOCK_GAS = ChainId(31501), keccak(b"deployer"), 60_000_000
SENDER = BatchSender.account(SECRET)
CREATE2_PROXY = "0x602036038060205f375f35905f34f515601457005b5f5ffd"
"""Runtime code that creates the call data after the first word, with that word as the salt."""


class AmsterdamNode:
    """The JSON-RPC methods that one sender needs. Each transaction is mined at once."""

    name = "amsterdam"

    def __init__(self, machine):
        self.machine, self.receipts = machine, {}
        proxy = Transaction(
            "0x" + SENDER.hex(), "0x" + CREATE2_DEPLOYER.hex(), "0x" + "00" * 32, 0, 0, 0, 0
        )
        machine.run(replace(proxy, code=CREATE2_PROXY))

    def run(self, to, data, gas, keep=False):
        nonce = len(self.receipts)
        tx = Transaction("0x" + SENDER.hex(), to, data, 0, nonce, nonce + 1, 1_800_000_000 + nonce)
        return self.machine.run(tx, gas, keep)

    def has_code(self, at):
        """Run creation code that returns a contract's code size as its own code's size."""
        code = "0x73" + at[2:] + "3b15156000f3"
        return bool(self.run(None, code, BLOCK_GAS).output)

    def estimate(self, message, _block):
        """Return a gas limit that suffices and is at most 5% too high."""
        call = (message.get("to"), message["data"])
        result = self.run(*call, BLOCK_GAS)
        if result.error:
            raise RpcError(self.name, 3, "execution reverted")
        gas = result.gas
        while self.run(*call, gas).error:
            gas = gas * 105 // 100
        return hex(gas)

    def mine(self, raw):
        _, _, _, _, gas, to, _, data, *_ = rlp.decode(bytes.fromhex(raw[4:]))
        address = None if to else "0x" + contract_address(SENDER, len(self.receipts)).hex()
        target = "0x" + to.hex() if to else None
        result = self.run(target, "0x" + data.hex(), int.from_bytes(gas), keep=True)
        name = "0x" + keccak(raw.encode()).hex()
        self.receipts[name] = {
            "status": "0x0" if result.error else "0x1",
            "gasUsed": hex(result.gas),
            "blockNumber": hex(len(self.receipts) + 1),
            "contractAddress": address,
        }
        return name

    async def call(self, method, params=()):
        return {
            "eth_getTransactionCount": lambda *_: hex(len(self.receipts)),
            "eth_getBlockByNumber": lambda *_: {"gasLimit": hex(BLOCK_GAS)},
            "eth_getCode": lambda at, _: "0x01" if self.has_code(at) else "0x",
            "eth_gasPrice": lambda: "0x1",
            "eth_maxPriorityFeePerGas": lambda: "0x1",
            "eth_estimateGas": self.estimate,
            "eth_sendRawTransaction": self.mine,
            "eth_getTransactionReceipt": self.receipts.get,
        }[method](*params)

    async def batch(self, requests):
        return [await self.call(*request) for request in requests]


async def test_a_chain_is_deployed_founded_and_takes_a_deposit():
    with node_process() as process:
        node = AmsterdamNode(Machine(process, "amsterdam", CHAIN))
        wallet = BatchSender(node, CHAIN, SECRET)
        spec = await deploy_chain(
            wallet,
            NETWORK,
            Parameters.devnet([CHAIN]),
            hub=True,
            venue=True,
            markets=[NewMarket(symbol("ETH-USD"), 2_000 * E8)],
            assets=[("USDC", E8)],
            receivers=[bytes([at]) * 32 for at in range(4)],
        )
        key = int.from_bytes(ContractEnv().group.public_key.format()[1:])
        first = {"epoch": 1, "group_key": key, "config": keccak(b"config"), "members": members(31)}
        await install_committee({CHAIN: wallet}, [spec], **first)
        token = spec.tokens[0].address
        await wallet.send(
            BatchCall(token, encode_call("DevToken", "mint", SENDER, 100 * USD)),
            BatchCall(token, encode_call("DevToken", "approve", spec.vault, 100 * USD)),
            BatchCall(spec.vault, encode_call("Vault", "deposit", 0, token, 100 * USD)),
        )

        def read(name, function, *args):
            data = "0x" + encode_call(name, function, *args).hex()
            output = node.run("0x" + spec.contract(name).hex(), data, None).output
            return decode_result(name, function, output)[0]

        assert read("Breaker", "outflows", token.rjust(32, b"\0"))[5] == 100 * USD
        assert read("Committee", "current") == 1
        assert read("Escrow", "vault") == read("Intents", "vault") == "0x" + spec.vault.hex()
    assert max(int(receipt["gasUsed"], 16) for receipt in node.receipts.values()) > 2**24
