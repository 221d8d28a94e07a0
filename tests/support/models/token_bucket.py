"""A model of the token buckets in `Breaker.vy`, to compare the contract with."""

from dataclasses import dataclass, replace

from keeper.common.units import ceil_div


@dataclass(frozen=True, slots=True)
class NotTaken:
    """Why nothing was taken, and after how many seconds it could be; None for never."""

    why: str
    wait_s: int | None


@dataclass(frozen=True, slots=True)
class TokenBucket:
    """One lane in one direction. Invariant: 0 ≤ tokens ≤ capacity."""

    capacity: int
    rate: int
    tokens: int
    at: int

    def filled(self, now: int) -> TokenBucket:
        gained = max(0, now - self.at) * self.rate
        tokens = min(self.capacity, self.tokens + gained)
        return replace(self, tokens=tokens, at=max(now, self.at))

    def take(self, amount: int, now: int) -> TokenBucket | NotTaken:
        """Return the bucket after taking, or why not.

        Raises:
            ValueError: the amount is negative.
        """
        if amount < 0:
            raise ValueError(f"cannot take a negative amount {amount}")
        bucket = self.filled(now)
        if amount > bucket.capacity:
            return NotTaken(f"{amount} µUSD is above the lane's capacity {bucket.capacity}", None)
        missing = amount - bucket.tokens
        if missing > 0:
            wait = ceil_div(missing, bucket.rate) if bucket.rate else None
            return NotTaken(f"{amount} µUSD asked, {bucket.tokens} left in the lane", wait)
        return replace(bucket, tokens=bucket.tokens - amount)
