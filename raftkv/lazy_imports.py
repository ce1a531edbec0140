"""Keeps the package's own imports eager in a process with `PYTHON_LAZY_IMPORTS=all`.

That setting would defer every import until its name is used. But some imports are needed for their effect, as between
generated protobuf modules. Others have to happen before gevent or freezegun patches a module, before a signal handler
calls the client, or before an upgrade replaces a node's files. So only those in `__lazy_modules__` stay lazy.
"""

import sys


def limit_lazy_imports() -> None:
    """Install a filter for the modules of raftkv. For all others, the program's own filter still decides."""
    modules = sys.modules  # resolved now: the filter must not begin an import itself
    programs_filter = sys.get_lazy_imports_filter()

    def may_be_lazy(importer: str | None, imported: str, names: tuple[str, ...] | None) -> bool:
        module = modules.get(importer or "")
        if (getattr(module, "__package__", None) or "").partition(".")[0] == "raftkv":
            return imported in vars(module).get("__lazy_modules__", ())
        return programs_filter is None or programs_filter(importer, imported, names)

    sys.set_lazy_imports_filter(may_be_lazy)
