"""The modules of the client form layers, so that a reader can take them one after another."""

from __future__ import annotations

import ast
import graphlib
import pathlib
import unittest

import rumormill


def _imports_of(file: pathlib.Path) -> set[str]:
    """The modules of the package that a file imports, also if it does so only for the check of types."""
    statements = [node for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, ast.ImportFrom)]
    return {statement.module for statement in statements if statement.level == 1 and statement.module}


class Imports(unittest.TestCase):
    def test_no_modules_import_each_other_in_a_circle(self) -> None:
        files = pathlib.Path(rumormill.__file__).parent.glob("*.py")
        imports = {file.stem: _imports_of(file) for file in files}
        self.assertIn("_subscription", imports["_hub"])

        # This raises `CycleError` with the modules of a circle.
        graphlib.TopologicalSorter(imports).prepare()
