"""A log whose output blocks or fails."""

import logging
import threading
from contextlib import closing

from raftkv import RaftNode
from raftkv.server.node.log_queue import CAPACITY, LogQueue, QueuedLogger
from tests.support.long_tests import slow_test
from tests.support.processes import free_port, wait_until


class BlockedOutput(logging.Handler):
    def __init__(self):
        super().__init__()
        self.lines, self.is_reached, self.is_read = [], threading.Event(), threading.Event()

    def write(self, line):
        self.is_reached.set()
        assert self.is_read.wait(60)
        self.lines.append(line)

    def emit(self, record):
        self.write(record.getMessage())


def test_lines_beyond_the_capacity_are_dropped_and_counted_in_their_place():
    output = BlockedOutput()
    queue = LogQueue(output.write, logging.LogRecord.getMessage)
    queue.put("first")
    assert output.is_reached.wait(60)
    for number in range(CAPACITY + 7):
        queue.put(number)
    output.is_read.set()
    wait_until(queue.flush, "the lines are written")
    queue.put("last")
    wait_until(queue.flush, "the last line is written")
    notice = "has dropped 7 lines of its log, which could not be written"
    assert output.lines == ["first", *range(CAPACITY), notice, "last"]


def test_lines_that_a_full_disk_has_refused_are_counted():
    lines, is_full = [], True

    def write(line):
        if is_full:
            raise OSError("no space left")
        lines.append(line)

    queue = LogQueue(write, logging.LogRecord.getMessage)
    for line in "abc":
        is_full = line != "c"
        queue.put(line)
        wait_until(queue.flush, "the line is written or dropped")
    assert lines == ["has dropped 2 lines of its log, which could not be written", "c"]


def test_two_nodes_in_a_process_write_each_record_once_and_leave_no_filter():
    logger, output = logging.Logger("alone"), BlockedOutput()
    logger.addHandler(output)
    output.is_read.set()
    with closing(QueuedLogger(logger)), closing(QueuedLogger(logger)):
        logger.warning("a %s", "line")
        wait_until(lambda: output.lines, "the line is written")
    assert (output.lines, logger.filters) == (["a line"], [])


@slow_test
def test_node_inside_a_program_serves_and_closes_while_a_handler_blocks(tmp_path, caplog):
    logger, output = logging.getLogger("raftkv"), BlockedOutput()
    caplog.set_level(logging.INFO, "raftkv")
    logger.addHandler(output)
    try:
        with RaftNode(1, [f"127.0.0.1:{free_port()}"], tmp_path) as node:
            assert output.is_reached.wait(60)
            node.client().set("key", "value")
        assert not output.lines
        output.is_read.set()
        wait_until(lambda: any("leads term 1" in line for line in output.lines), "the lines are written")
    finally:
        output.is_read.set()
        logger.removeHandler(output)
