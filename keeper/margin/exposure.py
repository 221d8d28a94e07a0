"""Sum the collateral of all accounts exactly, by bridge class."""

from keeper.common.legs import LegKind
from keeper.margin.columns import sum_by
from keeper.margin.marks import Marks
from keeper.margin.positions import SCALE, Positions


def exposure(book: Positions, marks: Marks) -> tuple[int, ...]:
    """Return collateral before haircuts per bridge class: the sum of sizes of each key, once."""
    parameters = marks.parameters
    high, low = (sum_by(book.key, column, len(book.keys)) for column in (book.size, book.quote))
    sizes = [a * SCALE + b for a, b in zip(high, low, strict=True)]
    for leg, (size, _, _) in book.wide.items():  # legs that do not fit the 64-bit columns
        sizes[book.key[leg]] += size
    classes = [0] * len(parameters.bridge_class_ppm)
    for key, size in zip(book.keys, sizes, strict=True):
        if key.kind == LegKind.COLLATERAL and size:
            rate = marks.rate_of(key)
            classes[parameters.chain_of[key.chain].bridge_class] += (
                size * rate.price // rate.divisor
            )
    return tuple(classes)
