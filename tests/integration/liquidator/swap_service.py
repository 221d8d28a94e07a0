"""A stand-in for the swap API of 0x."""

from tests.support.servers.transport import json_response, params_of, path_of


def swap_api(share, usdc, sandbox_of):
    """Return a stand-in for 0x's API, with the fields of its reference."""

    async def answer(request):
        path, params = path_of(request), params_of(request)
        assert (request.headers["0x-api-key"], request.headers["0x-version"]) == ("secret", "v2")
        assert path.startswith("/swap/allowance-holder/")
        assert params["sellToken"] == share.address.lower()
        assert params["buyToken"] == usdc.address.lower()
        amount = int(params["sellAmount"])
        body = {"liquidityAvailable": True, "buyAmount": str(amount * 1_885 // 10**12)}
        if path.endswith("quote"):
            assert params["taker"] == "0x" + sandbox_of(bytes.fromhex(params["txOrigin"][2:])).hex()
            data = share.data("trade", amount, usdc.address, int(body["buyAmount"]))
            body |= {
                "allowanceTarget": share.address,
                "transaction": {"to": share.address, "data": data},
            }
        return json_response(body)

    return answer
