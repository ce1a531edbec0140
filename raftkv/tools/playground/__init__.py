"""Runs real replicas in virtual time, lets a learner break them, and shows what Raft does about it.

* The modules that the session imports must work without threads, sockets and protobuf, since Pyodide runs them.
  scripts/website/playground_site.py packs them, and pins Pyodide's version and checksum.
* A switch is an edit of the source text (switches.py). If you change such a line of the algorithm, change the edit too.
* A lesson is a generator in lessons/, and a row in course.py. The tests take every lesson of that table.
"""
