"""The doctor's remedies for endpoints and gas fit the fault and name the chain."""

from keeper.node.doctor.chains import Sample, endpoints, gas


def test_an_endpoint_of_another_chain_is_to_be_replaced():
    (finding,) = endpoints(8453, [Sample("http://127.0.0.1:1", 0.1, 42161)])
    assert finding.remedy == "replace it in [chains.8453] with an endpoint of base (8453)"


def test_missing_gas_is_asked_for_on_a_named_chain():
    assert "native token on base (8453)" in gas(8453, "", bytes(20), 0, 1, live=True).remedy
