"""Find the green on a page, as a browser computes it."""

import time

from tests.support.pages.browser import POLL_S, Browser

GREEN_S = 5.0
"""The time in which a page must lose its green."""
_GREEN_PARTS = """
const isGreen = (colour) => {
  const [red, green, blue, alpha = 1] = (colour.match(/[\\d.]+/g) ?? [0, 0, 0]).map(Number);
  const scale = colour.startsWith("color(") ? 1 : 255;
  return alpha > 0 && green - red > 0.15 * scale && green >= blue;
};
const names = ["color", "backgroundColor", "borderTopColor", "borderBottomColor", "fill", "stroke"];
const hasGreen = (node) => [null, "::before", "::after"].some((part) => {
  const style = getComputedStyle(node, part);
  return (!part || style.content !== "none") && names.some((name) => isGreen(style[name]));
});
const shown = [...document.querySelectorAll("body *")].filter((node) => node.checkVisibility());
return shown.some(hasGreen);
"""


def has_green(browser: Browser) -> bool:
    """Return whether any visible element has a green colour."""
    return bool(browser.run(_GREEN_PARTS))


def until_green(browser: Browser) -> None:
    browser.wait(_GREEN_PARTS)


def seconds_of_green(browser: Browser, limit_s: float) -> float:
    """Return for how long the page keeps some green from now on, or a little more than a limit."""
    began = time.monotonic()
    while has_green(browser) and time.monotonic() - began <= limit_s:
        time.sleep(POLL_S)
    return time.monotonic() - began
