"""Sum the legs of all accounts exactly: by key, and as collateral by bridge class."""

import numpy as np

from keeper.common.legs import LegKind
from keeper.margin.columns import Ints
from keeper.margin.marks import Marks
from keeper.margin.positions import Positions


def exposure(book: Positions, marks: Marks) -> tuple[int, ...]:
    """Return collateral before haircuts per bridge class: the sum of sizes of each key, once."""
    parameters = marks.parameters
    sizes, low_digits = (
        sum_by_key(book, np.frombuffer(c, np.int64)) for c in (book.size, book.quote)
    )
    for leg, (size, _, _) in book.wide.items():  # legs that do not fit the 64-bit columns
        sizes[book.key[leg]] += size * (book.scales[book.key[leg]] == 1)
        low_digits[book.key[leg]] += size * (book.scales[book.key[leg]] != 1)
    classes = [0] * len(parameters.bridge_class_ppm)
    for k, (key, scale) in enumerate(zip(book.keys, book.scales, strict=True)):
        if key[0] == LegKind.COLLATERAL:
            size = sizes[k] if scale == 1 else sizes[k] * scale + low_digits[k]
            rate = marks.rate_of(key)
            bridge_class = parameters.chain_of[key[1]].bridge_class
            classes[bridge_class] += size * rate.price // rate.divisor
    return tuple(classes)


def sum_by_key(book: Positions, values: Ints) -> list[int]:
    """Return the exact sum of a column per key: limbs of 21 bits add up exactly in floats."""
    key = np.frombuffer(book.key, np.int64)
    sums = [0] * len(book.keys)
    for shift, mask in ((0, 0x1F_FFFF), (21, 0x1F_FFFF), (42, -1)):
        limb = np.bincount(key, (values >> shift) & mask, len(book.keys))
        for k, total in enumerate(limb):
            sums[k] += int(total) << shift
    return sums
