"""What the end-to-end tests share. A test imports from here, and never from another test.

Most tests need only `scripted` (commands, routers and the class of the fixture `cluster`) and `hosts` (`until`, `start`
and `sh`). The first line of each other module says what it is for.
"""
