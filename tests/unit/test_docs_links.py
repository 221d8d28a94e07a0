"""Every relative link in the docs leads to a file, and no page is left unlisted."""

import re

from tests.support.shared_data import ROOT

DOCS = ROOT / "docs"


def linked(page):
    targets = re.findall(r"\]\(([^)#\s]+)[^)]*\)", page.read_text())
    return {(page.parent / target).resolve() for target in targets if "://" not in target}


def test_relative_links_lead_to_files():
    pages = [*ROOT.glob("*.md"), *DOCS.rglob("*.md")]
    broken = [(page.name, to.name) for page in pages for to in linked(page) if not to.exists()]
    assert broken == []


def test_the_index_lists_every_page():
    index = DOCS / "README.md"
    assert set(DOCS.rglob("*.md")) - linked(index) == {index}


def test_the_first_tutorial_is_short() -> None:
    assert len((DOCS / "tutorials/first-devnet.md").read_text().split()) <= 400
