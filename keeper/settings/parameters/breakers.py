"""Limits of the circuit breakers.

A circuit breaker restricts actions while a price, a chain or a bridge looks unsafe. A throttled
action is limited, but not stopped.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class BreakerParameters:
    """Limits of the circuit breakers.

    Args:
        oracle_age_s, divergence_ppm, confidence_ppm: a price is not trusted if it is older, further
            from its 5-minute mean, or less certain than this.
        state_soft_age_s, state_hard_age_s: if a chain's agreed block is older than the first, its
            positions can only shrink; if older than the second, it backs no initial margin.
        lane_capacity, lane_rate: token bucket per lane and direction, µUSD and µUSD per second.
        outflow_window_s, outflow_retained_ppm, outflow_begin: the net outflow breaker of an asset
            and venue trips if less than this share remains after the window. It applies only if
            the window begins with a balance of at least `outflow_begin`.
        negative_gate_blocks: seconds (blocks in the first release) for which withdrawals stop after
            a debt that the insurance fund cannot pay.
        cascade_ppm, cascade_probe_ppm: the breaker trips if liquidations would cause more than
            `cascade_ppm` of further fall per unit of fall, in simulated moves up to the second.
            Only `keeper audit risk` uses that figure.
        insurance_ppm, insurance_probe_ppm, bad_debt_begin: the limit on bad debt after a simulated
            price drop, relative to the insurance fund. Less than `bad_debt_begin` µUSD never trips.
        step_ppm, step_delay_s, step_expiry_s: the maximum size, minimum delay and expiry of a
            parameter change.
        slow_initial_ppm: the surcharge on a new credit, as a share of its limit, while position
            increases are throttled.
        hold_s: a price, block age, cascade or bridge exposure must be normal this long before its
            breaker resets, because every change costs a transaction on every chain.
        grace_s: before contract version 7, no liquidation this long after a pause.
        class_cap_ppm: largest share of all collateral reachable over each bridge class.
    """

    oracle_age_s: int
    divergence_ppm: int
    confidence_ppm: int
    state_soft_age_s: int
    state_hard_age_s: int
    lane_capacity: int
    lane_rate: int
    outflow_window_s: int
    outflow_retained_ppm: int
    outflow_begin: int
    negative_gate_blocks: int
    cascade_ppm: int
    cascade_probe_ppm: int
    insurance_ppm: int
    insurance_probe_ppm: int
    bad_debt_begin: int
    step_ppm: int
    step_delay_s: int
    step_expiry_s: int
    slow_window_ppm: int  # retired (json_format.py)
    slow_initial_ppm: int
    hold_s: int
    grace_s: int
    class_cap_ppm: tuple[int, ...]
