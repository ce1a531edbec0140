"""The client in a subinterpreter."""

import subprocess
import sys

from tests.support.compiled import IS_COMPILED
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
def test_client_says_why_it_cannot_run_in_an_isolated_subinterpreter():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=50, check=False)
    if IS_COMPILED:  # Python itself refuses the import
        assert "does not support loading in subinterpreters" in done.stderr
    else:
        assert done.returncode == 0, done.stderr
        assert done.stdout.count("needs daemon threads, which this subinterpreter does not allow") == 2
