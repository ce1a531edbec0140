"""What the source needs to know about its compiled form (setup.py)."""

from importlib.util import find_spec
from typing import TYPE_CHECKING, Final

IS_COMPILED: Final = find_spec("raftkv._replica__mypyc") is not None
"""Whether the package has the libraries that setup.py builds."""

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr as mypyc_attr
else:

    def mypyc_attr(**_):
        """mypyc's decorator, without a dependency on mypy_extensions. `allow_interpreted_subclasses`: classes that are
        not compiled, such as those of tests, may inherit from the decorated class."""
        return lambda decorated: decorated
