"""MkDocs hooks: adapt pages that are written for a repository's Markdown viewer."""

import re
from pathlib import Path
from typing import Any


def on_page_markdown(markdown: str, page: Any, config: Any, **_: Any) -> str:
    """Reduce links to source files and directories, which are not part of the manual, to their text."""
    docs = Path(config.docs_dir).resolve()

    def link(match: re.Match[str]) -> str:
        target = (docs / page.file.src_uri).parent.joinpath(match[2]).resolve()
        return match[0] if target.is_relative_to(docs) and target.suffix == ".md" else match[1]

    return re.sub(r"(?<!!)\[([^\[\]]+)\]\((?!https?:|#)([^)#]+)[^)]*\)", link, markdown)


def on_config(config: Any) -> None:
    """Give headings the IDs that GitHub gives them, which the links in the pages assume."""
    config.mdx_configs["toc"] = {"slugify": lambda text, _: re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-")}
