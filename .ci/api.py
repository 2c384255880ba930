"""Fails if the public API breaks that of a release in another way than api-breaks.txt lists.

Usage: api.py SOURCES, which is the folder of the release's workspace.

The public API is what the reference of CRATES shows, so this compares rustdoc's pages. Only they include the types
that a crate re-exports from another: rustdoc's JSON leaves those out, and so cargo-semver-checks cannot see them.
One rustdoc writes the pages of both sides. Signatures are compared as text, with the last segment of each type's path.
"""

import html
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LIST = ROOT / ".ci/api-breaks.txt"
CRATES = ["ringwood-net", "ringwood-kafka"]
# A re-export that is not inlined links to a page of the core.
DOCUMENTED = ["ringwood-core", *CRATES]
# Negative implementations promise nothing, and stable Rust cannot name these traits.
IGNORED_IMPLS = r"!\w+ for |\b(Freeze|UnsafeUnpin|StructuralPartialEq|TrivialClone) for "


@dataclass
class Item:
    """One page of the reference."""

    # The declaration, and each field, variant, method and trait implementation. Losing one is a break.
    shown: set[str] = field(default_factory=set)
    # The members that programs can list in full, in a `match`, a literal or an `impl`. Gaining one is a break.
    exhaustive: set[str] | None = None


def to_text(markup: str) -> str:
    """Code on one line, with each linked type under the name that the reference gives it."""
    markup = re.sub(r"<summary.*?</summary>|<a [^>]*class=\"(tooltip|anchor)[^>]*>.*?</a>", "", markup)
    markup = re.sub(r'<a [^>]*href="(?!http)[^"]*\b(?:struct|enum|trait|type)\.(\w+)\.html"[^>]*>.*?</a>', r"\1", markup)
    text = html.unescape(re.sub(r"<[^>]*>", "", markup.replace("<div", " <div").replace("</div>", " ")))
    text = " ".join(text.split()).replace("( ", "(")
    return re.sub(r",(?= [)}]|$)", "", text).replace(" )", ")")


def split_list(text: str) -> list[str]:
    """Splits at the commas outside brackets."""
    parts, depth = [""], 0
    for token in re.findall(r"->|.", text):
        depth += (token in "([{<") - (token in ")]}>")
        if token == "," and depth == 0:
            parts.append("")
        else:
            parts[-1] += token
    return [it.strip() for it in parts if it.strip()]


def forms(declaration: str) -> set[str]:
    """A declaration without what callers cannot depend on. A `const fn` also serves as a plain one."""
    text = re.sub(r"#\[.*?\] |\bpub ", "", declaration).removesuffix(";")
    if re.match(r"(const|static) \w+:", text):
        return {text.partition(" = ")[0]}
    if re.match(r"(\w+ )*fn ", text):
        name, parenthesis, rest = text.partition("(")
        text = name + parenthesis + re.sub(r"\b(?!self:)[a-z_][a-z0-9_]*: ", "", rest)
    return {text, text.removeprefix("const ")}


def read_type(declaration: str) -> Item:
    """Takes a struct's or an enum's declaration."""
    parts = re.fullmatch(r"(.*?\b(struct|enum) [^({;]*)([({]?)(.*?)[)}]?;?", declaration)
    assert parts, declaration
    head, kind, bracket, body = parts.groups()
    body, hidden_count = re.subn(r"/\* private fields \*/ ?$|// some variants omitted", "", body)
    members = set()
    for index, member in enumerate(split_list(body)):
        if member == "_":
            hidden_count += 1
        elif kind == "enum":
            members.add(f"variant {member}")
        else:
            members.add(f"field {f'{index}: ' if bracket == '(' else ''}{member.removeprefix('pub ')}")
    is_open = hidden_count > 0 or "#[non_exhaustive]" in head
    return Item(forms(head.strip()) | members, None if is_open else members)


def read_item(page: Path) -> Item:
    if page.name == "index.html":
        return Item({"mod"})
    kind, name, _ = page.name.split(".")
    markup = page.read_text().replace("\n", " ")
    [declaration] = map(to_text, re.findall(r'<pre class="rust item-decl">(.*?)</pre>', markup))
    if kind in ("struct", "enum"):
        item = read_type(declaration)
    elif kind == "trait":
        item = Item(forms(declaration.partition(" {")[0]), set())
    else:
        item = Item(forms(declaration))

    for section, content in re.findall(r'<h2 id="([^"]*)" class="[^"]*section-header(.*?)(?=<h2 id="[^"]*" class=|$)', markup):
        if not re.fullmatch(r"(trait-|synthetic-)?implementations|(required|provided)-.*|foreign-impls|implementors", section):
            continue
        block = ""
        for level, code in re.findall(r'<h([34]) class="code-header">(.*?)</h\1>', content):
            text = re.sub(r"\bSelf\b", name, to_text(code))
            if level == "3":
                block = text
                if section != "implementations" and not re.search(IGNORED_IMPLS, text):
                    item.shown.add(text)
            elif block in ("", f"impl {name}"):
                item.shown |= forms(text)
                if section.startswith("required-") and item.exhaustive is not None:
                    item.exhaustive |= forms(text)
            # A trait fixes the signatures of its methods, but not its associated types.
            elif section == "implementations" or text.startswith("type "):
                item.shown |= {f"{block} {{ {it} }}" for it in forms(text)}
    return item


def find_pages(path: str, page: Path) -> Iterator[tuple[str, Path | None]]:
    """Each path under which a program can import an item, and its page. An item of a dependency may have none."""
    while redirect := re.search(r'http-equiv="refresh" content="0;URL=([^"]*)"', page.read_text()):
        page = (page.parent / redirect[1]).resolve()
    yield path, page
    if page.name != "index.html":
        return
    for attributes, entry in re.findall(r"<dt([^>]*)>(.*?)</dt>", page.read_text(), re.DOTALL):
        exported = re.search(r'id="reexport\.(\w+)', attributes)
        if "<code>pub use" in entry and not exported:
            sys.exit(f"error: {path} must name what it re-exports: {to_text(entry)}")
        link = re.search(r'href="(?!http)([^"#]*\.html)"', entry)
        name = exported[1] if exported else to_text(entry.partition("</a>")[0])
        if link:
            yield from find_pages(f"{path}::{name}", (page.parent / link[1]).resolve())
        else:
            yield f"{path}::{name}", None


def read_reference(folder: Path, crates: list[str]) -> dict[str, Item]:
    """The items by path. The paths of one item share one object."""
    names = [it.replace("-", "_") for it in crates]
    pages = dict(it for name in names for it in find_pages(name, (folder / name / "index.html").resolve()))
    items = {page: read_item(page) if page else Item() for page in set(pages.values())}
    return {path: items[page] for path, page in pages.items()}


def find_breaks(old: dict[str, Item], new: dict[str, Item]) -> set[str]:
    """One line for each break. A changed item is reported under its shortest path."""
    breaks = set()
    compared = set()
    for path in sorted(old, key=lambda it: (it.count("::"), it)):
        if path not in new:
            if path.rpartition("::")[0] in new:
                breaks.add(f"{path} is gone")
            continue
        before, after = old[path], new[path]
        if (id(before), id(after)) in compared:
            continue
        compared.add((id(before), id(after)))
        lost = before.shown - after.shown
        breaks |= {f"{path} loses {it}" for it in lost if f"const {it}" not in lost}
        if before.exhaustive is None:
            continue
        if after.exhaustive is None:
            breaks.add(f"{path} is no longer exhaustive")
        else:
            breaks |= {f"{path} gains {it}" for it in after.exhaustive - before.exhaustive}
    return breaks


def problems(breaks: set[str], listing: str) -> list[str]:
    listed = {it.strip() for it in listing.splitlines() if it.strip() and not it.startswith("#")}
    groups = {
        f"these changes break the API; undo them, or add them to .ci/{LIST.name} and the changelog": breaks - listed,
        f"these breaks no longer occur; remove them from .ci/{LIST.name}": listed - breaks,
    }
    return ["\n".join([f"error: {title}:", *sorted(lines)]) for title, lines in groups.items() if lines]


def document(workspace: Path, *options: str) -> dict[str, Item]:
    target = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "api").resolve()
    # Cargo keeps the pages of items that no longer exist.
    shutil.rmtree(target / "doc", ignore_errors=True)
    command = ["cargo", "doc", "--locked", "--no-deps", "--lib", f"--target-dir={target}", *options]
    if subprocess.run([*command, *(f"--package={it}" for it in DOCUMENTED)], cwd=workspace, check=False).returncode:
        sys.exit(f"error: cargo doc failed in {workspace}")
    return read_reference(target / "doc", CRATES)


def main() -> None:
    if len(sys.argv) != 2 or not Path(sys.argv[1], "Cargo.toml").exists():
        sys.exit(__doc__)
    # Both sides share their compiled dependencies. Without a profile of their own, Cargo would also take the
    # release's crates for ours if their versions are equal.
    own_profile = [f"--config=profile.dev.package.{it}.codegen-units=1" for it in DOCUMENTED]
    old = document(Path(sys.argv[1]), *own_profile)
    breaks = find_breaks(old, document(ROOT))
    if found := problems(breaks, LIST.read_text()):
        sys.exit("\n\n".join(found))
    print(f"the release's {len(old)} paths have only the {len(breaks)} listed breaks")


if __name__ == "__main__":
    main()
