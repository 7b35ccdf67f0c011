#!/usr/bin/env python3
"""An mdbook preprocessor that rewrites links to files outside docs/, which are not part of the book.

They point into this checkout by default. To publish the book, set BOOK_SOURCE_URL to the URL under which the files of
the repository can be browsed.
"""

import json
import os
import pathlib
import re
import sys

CHECKOUT = pathlib.Path(__file__).resolve().parent.parent
REPOSITORY = os.environ.get("BOOK_SOURCE_URL", CHECKOUT.as_uri()).rstrip("/") + "/"

if sys.argv[1:2] == ["supports"]:
    sys.exit(0)


def chapters(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


_, book = json.load(sys.stdin)
for chapter in chapters(book.get("items", book.get("sections", []))):
    text = chapter["content"]
    if chapter["path"] == "start.md":
        # This page includes the README, whose links are relative to the repository root.
        text = re.sub(r"\]\((?!https?:|#|docs/)", f"]({REPOSITORY}", text)
        # The index is not a page of the book.
        text = text.replace("](docs/README.md", f"]({REPOSITORY}docs/README.md")
        text = text.replace("](docs/", "](")

    # From a page in a subfolder, the first "../" only leads back to docs/.
    to_docs = "../" * chapter["path"].count("/")
    text = text.replace(f"]({to_docs}../README.md", f"]({to_docs}start.md")
    chapter["content"] = text.replace(f"]({to_docs}../", f"]({REPOSITORY}")
json.dump(book, sys.stdout)
