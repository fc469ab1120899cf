"""How another machine runs code on a node: a job of steps and calls, or a Salt call. The job is one line of JSON on
standard input, and its events are lines of JSON on standard output.
"""
