"""`keeper network verify` names what older rule sets leave unsafe."""

from keeper.network.verify.contracts import rule_defects


def test_only_a_network_founded_with_rule_set_1_keeps_the_defect_of_false_heads():
    first, second = rule_defects(1), rule_defects(2)
    assert "escape a penalty" in first
    assert "escape a penalty" in second
    assert "false head" in first
    assert "false head" not in second
