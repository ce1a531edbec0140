"""Times to live in the state machine: the clock that deadlines refer to, their index, and the deletion of keys."""
