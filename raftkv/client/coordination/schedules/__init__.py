"""Functions that one of several processes runs repeatedly, at an interval or by a cron expression."""
