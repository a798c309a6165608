"""Finds the early returns in Rust source, and puts a switch at each."""

from collections.abc import Iterator
from dataclasses import dataclass

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

PARSER = Parser(Language(tree_sitter_rust.language()))

# The text before and after the switched code. `#` stands for the number of the mutant.
CONDITION = ("(", ") && !::switch::on(#)")
PATTERN = ("", " && !::switch::on(#)")
# A pattern may move a value out of a variable, so the switch comes first unless that would skip a call.
MOVING_PATTERN = ("!::switch::on(#) && ", "")
QUESTION_MARK = ("if let Some(result) = ::switch::unless_ignored(#, ", ") { result?; }")
# The code after a `let else` or a `match` needs its value, so this kind of return can only be shown to be reached.
REQUIRED = ("{ assert!(!::switch::on(#)); ", " }")


@dataclass(frozen=True)
class Return:
    file: str
    lines: range
    # The function and the condition, which outlast changes to other lines.
    name: str
    span: range
    switch: tuple[str, str]


def walk(node: Node) -> Iterator[Node]:
    """Yields the node and its descendants, without test code."""
    yield node
    is_test = False
    for child in node.children:
        if child.type == "attribute_item":
            is_test |= b"cfg(test" in (child.text or b"").replace(b"all(", b"")
        elif not is_test:
            yield from walk(child)
        elif child.type != "line_comment":
            is_test = False


def parse(source: bytes) -> Node:
    """The parser does not look into macros, so each `select!` is overwritten with a `match` of the same length."""
    root, masked = PARSER.parse(source).root_node, bytearray(source)

    def overwrite(start: int, end: int, text: bytes) -> None:
        masked[start:end] = text.ljust(end - start)

    for node in walk(root):
        if node.type == "macro_invocation" and (node.children[0].text or b"").endswith(b"select"):
            tokens = node.children[-1].children
            overwrite(node.start_byte, tokens[0].start_byte, b"match x")
            branch: int | None = tokens[0].end_byte
            for previous, token in zip(tokens, tokens[1:]):
                if branch is not None and token.text == b"=>":
                    overwrite(branch, token.start_byte, b"_")
                    branch = None
                elif branch is None and (token.text == b"," or previous.text == b"=>" and source[token.start_byte] == ord("{")):
                    branch = token.end_byte
    return root if masked == source else parse(bytes(masked))


def ancestors(node: Node) -> Iterator[Node]:
    while node.parent is not None:
        node = node.parent
        yield node


def locate(node: Node) -> tuple[range, Node, tuple[str, str]] | None:
    """For an early return, gives the text that names it, the code to switch, and the switch."""
    if node.type == "expression_statement" and node.children[0].type == "try_expression":
        call = node.children[0].children[0]
        # The macros are `write!` and `writeln!`.
        return None if call.type == "macro_invocation" else (range(call.start_byte, call.end_byte + 1), call, QUESTION_MARK)
    if node.type != "return_expression":
        return None
    owner = next(each for each in ancestors(node) if each.type not in ("block", "expression_statement"))
    head = owner.children[0] if owner.type == "match_arm" else owner
    if condition := head.child_by_field_name("condition"):
        pattern = PATTERN if any(each.type == "call_expression" for each in walk(condition)) else MOVING_PATTERN
        return range(head.start_byte, condition.end_byte), condition, pattern if condition.type.startswith("let_") else CONDITION
    return range(owner.start_byte, node.start_byte + len("return")), node, REQUIRED


def find(file: str, source: bytes) -> Iterator[Return]:
    for node in walk(parse(source)):
        if found := locate(node):
            text, code, switch = found
            names = (each.child_by_field_name("name") for each in ancestors(node) if each.type == "function_item")
            function = next((name.text for name in names if name and name.text), b"")
            name = b" ".join([function + b":", *source[text.start : text.stop].split()]).decode()
            lines = range(source.count(b"\n", 0, text.start) + 1, source.count(b"\n", 0, node.end_byte) + 2)
            yield Return(file, lines, name, range(code.start_byte, code.end_byte), switch)


def add_switches(source: bytes, returns: dict[int, Return]) -> bytes:
    edits: list[tuple[int, int, str]] = []
    for number, each in returns.items():
        before, after = (text.replace("#", str(number)) for text in each.switch)
        edits += [(each.span.start, 0, before), (each.span.stop, int(each.switch == QUESTION_MARK), after)]
    for at, replaced, text in sorted(edits, reverse=True):
        source = source[:at] + text.encode() + source[at + replaced :]
    return source
