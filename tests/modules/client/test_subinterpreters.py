"""The client in a subinterpreter."""

import subprocess
import sys

import pytest

from tests.support.long_tests import slow_test

PROGRAM = """
from concurrent.futures import InterpreterPoolExecutor

CODE = '''
import raftkv
for kind in raftkv.Client, raftkv.AsyncClient:
    try:
        kind("127.0.0.1:1")
    except raftkv.NotApplied as error:
        print(error, flush=True)
'''
with InterpreterPoolExecutor(1) as pool:
    pool.submit(exec, CODE, {}).result()
"""


@slow_test
@pytest.mark.skipif(sys.version_info < (3, 14), reason="InterpreterPoolExecutor is new in Python 3.14")
def test_client_says_why_it_cannot_run_in_an_isolated_subinterpreter():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=50)
    assert output.count("needs daemon threads, which this subinterpreter does not allow") == 2
