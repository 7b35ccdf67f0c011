#!/usr/bin/env python3
"""Lets the links of the documents lead somewhere in the book too: mdbook calls this, as book.toml says."""

import json
import re
import sys

REPOSITORY = "https://github.com/ringrift/ringrift-p2p/blob/main/"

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
        # README, as it stands at the top of the repository.
        text = re.sub(r"\]\((?!https?:|#|docs/)", f"]({REPOSITORY}", text).replace("](docs/", "](")
    text = text.replace("](../README.md", "](start.md")
    chapter["content"] = text.replace("](../", f"]({REPOSITORY}")
json.dump(book, sys.stdout)
