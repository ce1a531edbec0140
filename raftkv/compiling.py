"""mypyc's decorator for the classes of compiled modules (setup.py), without a dependency on mypy_extensions."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr as mypyc_attr
else:

    def mypyc_attr(**_):
        """`allow_interpreted_subclasses`: classes that are not compiled, such as those of tests, may inherit from the
        decorated class."""
        return lambda decorated: decorated
