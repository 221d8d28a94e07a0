"""When the guard reads a venue next."""

from keeper.guard import polling


def test_a_long_outage_slows_only_the_readings_of_safe_accounts():
    pauses = [polling.retry_s(failures, urgent=False) for failures in (1, 5, 6, 1_000)]
    assert pauses == [2, 2, polling.IDLE_S, polling.IDLE_S]
    assert polling.retry_s(1_000, urgent=True) == 2
