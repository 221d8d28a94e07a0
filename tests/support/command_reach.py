"""Find from the source which definitions a command of `keeper` can reach, and their messages.

A definition is a module's function, constant or class, or a method. A call of a method is followed
if its object is `self`, has an annotation or comes from a constructor, or if only one class has a
method of that compound name. Other calls are missed, so a command can reach more than is found.
"""

import ast
import inspect
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from itertools import chain
from typing import Any

from tests.support.shared_data import ROOT

_FUNCTIONS = ast.FunctionDef, ast.AsyncFunctionDef
_CONSTRUCTORS = "__init__", "__post_init__"


class Source:
    """The definitions of some packages, by their full names."""

    def __init__(self, *packages: str) -> None:
        self.nodes: dict[str, tuple[str, ast.AST]] = {}
        self._imports: dict[str, str] = {}
        self._methods = defaultdict[str, list[str]](list)
        self._fields: dict[str, str] = {}
        self._bases: dict[str, list[str]] = {}
        self.uses = cache(self._uses)
        for path in (path for name in packages for path in (ROOT / name).rglob("*.py")):
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            self._add(module.removesuffix(".__init__"), ast.parse(path.read_text()))

    def _add(self, module: str, tree: ast.Module) -> None:
        for found in ast.walk(tree):
            for alias in found.names if isinstance(found, ast.ImportFrom) else ():
                origin = f"{getattr(found, 'module', '')}.{alias.name}"
                self._imports[f"{module}.{alias.asname or alias.name}"] = origin
        for node in tree.body:
            if isinstance(node, (*_FUNCTIONS, ast.ClassDef)):
                self.nodes[f"{module}.{node.name}"] = module, node
            elif isinstance(node, ast.Assign | ast.AnnAssign):
                target = node.targets[0] if isinstance(node, ast.Assign) else node.target
                self.nodes[f"{module}.{ast.unparse(target)}"] = module, node
            if isinstance(node, ast.ClassDef):
                self._add_fields(module, node)
                methods = [member for member in node.body if isinstance(member, _FUNCTIONS)]
                node.body = [member for member in node.body if member not in methods]
                for method in methods:
                    self.nodes[name := f"{module}.{node.name}.{method.name}"] = module, method
                    self._methods[method.name].append(name)

    def _add_fields(self, module: str, kind: ast.ClassDef) -> None:
        self._bases[f"{module}.{kind.name}"] = [f"{module}.{ast.unparse(at)}" for at in kind.bases]
        for node in ast.walk(kind):
            match node:
                case (
                    ast.AnnAssign(target=ast.Name(id=field), annotation=ast.Name(id=held))
                    | ast.Assign(
                        targets=[ast.Attribute(attr=field)], value=ast.Call(func=ast.Name(id=held))
                    )
                ):
                    self._fields[f"{module}.{kind.name}.{field}"] = f"{module}.{held}"
                case _:
                    pass

    def _member(self, owner: str, name: str) -> str:
        """Return a module's or a class's definition, or the class of a field."""
        found = self._resolved(self._fields.get(f"{owner}.{name}", f"{owner}.{name}"))
        inherited = (self._member(self._resolved(at), name) for at in self._bases.get(owner, ()))
        return next((one for one in chain([found], inherited) if one in self.nodes), found)

    def _resolved(self, name: str) -> str:
        while name not in self.nodes and self._imports.get(name, name) != name:
            name = self._imports[name]
        return name

    def _uses(self, name: str) -> set[str]:
        module, definition = self.nodes[name]
        nodes = list(ast.walk(definition))
        types = {"self": name.rpartition(".")[0]}
        for node in nodes:
            if isinstance(node, ast.arg) and isinstance(node.annotation, ast.Name):
                types[node.arg] = self._resolved(f"{module}.{node.annotation.id}")
        own = {node.arg for node in nodes if isinstance(node, ast.arg)}
        own |= {at.id for at in nodes if isinstance(at, ast.Name) and isinstance(at.ctx, ast.Store)}

        def target(node: ast.AST) -> str:
            if isinstance(node, ast.Name):
                return types.get(node.id) or self._resolved(f"{module}.{node.id}")
            if isinstance(node, ast.Call):
                made = self.nodes.get(called := target(node.func))
                if made and isinstance(made[1], _FUNCTIONS) and made[1].returns:
                    return self._resolved(f"{made[0]}.{ast.unparse(made[1].returns)}")
                return called
            if not isinstance(node, ast.Attribute):
                return ""
            found = self._member(target(node.value), node.attr)
            methods = self._methods.get(node.attr, [])
            is_guess = found not in self.nodes and len(methods) == 1 and id(node) in called_nodes
            return methods[0] if is_guess and "_" in node.attr else found

        called_nodes = {id(node.func) for node in nodes if isinstance(node, ast.Call)}
        for node in nodes:
            match node:
                case ast.Assign(targets=[ast.Name(id=local)], value=ast.Call() as value):
                    types.setdefault(local, target(value))
                case _:
                    pass
        used = {
            target(node)
            for node in nodes
            if isinstance(node, ast.Attribute)
            or (isinstance(node, ast.Name) and node.id not in own)
        }
        made = (target(node.func) for node in nodes if isinstance(node, ast.Call))
        used |= {f"{kind}.{method}" for kind in made for method in _CONSTRUCTORS}
        return used & self.nodes.keys()

    def reached_by(self, command: Any) -> set[str]:
        """Return the definitions that a click command can reach."""
        function = inspect.unwrap(command.callback)
        reached, waiting = set[str](), [f"{function.__module__}.{function.__qualname__}"]
        while waiting:
            if (name := waiting.pop()) in self.nodes and name not in reached:
                reached.add(name)
                waiting += self.uses(name)
        return reached

    def messages(self, name: str) -> Iterator[str]:
        """Yield a definition's texts, except docstrings. Each formatted value becomes `{}`."""
        waiting = [self.nodes[name][1]]
        while waiting:
            match node := waiting.pop():
                case ast.Constant(value=str(text)):
                    yield text
                case ast.JoinedStr(values=parts):
                    yield "".join(
                        str(part.value) if isinstance(part, ast.Constant) else "{}"
                        for part in parts
                    )
                    waiting += (part for part in parts if not isinstance(part, ast.Constant))
                case ast.Expr(value=ast.Constant()):
                    pass
                case _:
                    waiting += ast.iter_child_nodes(node)
