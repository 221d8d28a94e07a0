"""The block at which an order's swap is quoted and simulated."""

from unittest.mock import AsyncMock

import pytest

from keeper.chain.reads import head_since
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from tests.support.protocols.stub_lenders import StubChain


@pytest.mark.parametrize(("viewed", "used"), [(1, 2), (4, 4), (9, 2)])
async def test_an_old_head_yields_to_the_block_of_the_reading_if_that_can_be_read(viewed, used):
    chain = StubChain()
    cached, *newer = (chain.mine() for _ in range(4))

    async def by_number(numbers):
        if found := [header for header in newer if header.ref.number in numbers]:
            return found
        raise RemoteFault("endpoint", Reason.MISSING_BLOCK, "block not found")

    chain.head, chain.by_number = AsyncMock(return_value=cached), by_number
    assert (await head_since(chain, viewed)).ref.number == used
