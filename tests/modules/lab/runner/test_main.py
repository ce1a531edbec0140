"""`raftkv lab run` starts in a plain clone, and refuses in one line what is not its own."""

import pytest

from raftkv.core.storage import Storage, StorageError
from raftkv.lab.main import main
from tests.modules.lab.runner.conftest import CLIENT
from tests.repository.scripts.test_front_doors import ABSENT, customized
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, run

pytestmark = slow_test


def refusal(lab, *words, status=1):
    done = run([*CLIENT, "lab", "run", "mine.py", *map(str, words)], lab.directory)
    [line] = done.stderr.splitlines()
    assert done.status == status
    return line


def test_nodes_need_only_grpcio_and_protobuf(new_lab, tmp_path):
    lab = new_lab()
    lab.environment = customized(tmp_path, f"sys.modules.update(dict.fromkeys({ABSENT}))")
    lab.start_with_fixed_leader()
    done = run([*CLIENT, lab[2].address], tmp_path, stdin="SET k v\nGET k\n", env=lab.environment)
    assert (done.stdout, done.stderr) == ("OK\nv\n", "")


def test_wrong_arguments_and_syntax_create_nothing(new_lab):
    lab = new_lab("def (")
    assert "including this one" in refusal(lab, 1, *lab.founders[1:], status=2)
    assert "not one of the members" in refusal(lab, 4, *lab.founders, status=2)
    assert "mine.py: Line 1: SyntaxError" in refusal(lab, 1, *lab.founders)
    assert not (lab.directory / "data").exists()


@pytest.mark.parametrize("words", ["1", "1 127.0.0.1:1", "1 127.0.0.1:1 127.0.0.1:2", "127.0.0.1:1 127.0.0.1:2"])
def test_missing_file_is_named(words, capsys):
    assert main(["run", *words.split()]) == 2
    assert "FILE: missing; name your solution first" in capsys.readouterr().err


def test_port_and_directory_have_one_owner(new_lab):
    lab = new_lab()
    lab[1].start()
    directory = f"--data-dir={lab[1].data_dir}"
    assert "cannot listen" in refusal(lab, 1, *lab.founders)
    assert "in use by another process" in refusal(lab, 2, *lab.founders, directory)
    lab[1].kill()
    assert "belongs to node 1" in refusal(lab, 2, *lab.founders, directory)
    assert "another --data-dir" in refusal(lab, 1, *lab.founders, *free_addresses(2), directory)
    (lab[1].data_dir / "lab-state.json").write_text("{")
    assert "is damaged" in refusal(lab, 1, *lab.founders, directory)
    with pytest.raises(StorageError, match="holds 'lab-"):
        Storage(lab[1].data_dir, member_id=1, members=dict(enumerate(lab.founders, 1)))


def test_directory_of_a_real_node_stays_as_it_is(new_lab, tmp_path):
    lab, directory = new_lab(), tmp_path / "real"
    Storage(directory, member_id=1, members=dict(enumerate(lab.founders, 1))).close()
    files = {file: file.read_bytes() for file in directory.iterdir()}
    assert "not a lab node's file" in refusal(lab, 1, *lab.founders, "--data-dir", directory)
    assert "lies within the data directory" in refusal(lab, 1, *lab.founders, "--data-dir", directory / "lab")
    assert {file: file.read_bytes() for file in directory.iterdir()} == files
