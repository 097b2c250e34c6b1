"""Run the suites that CI does not, in resumable pieces, and record the commit at which each last ran.

See docs/internals/qualification.md. Only the standard library is used, so that the status needs no set-up.
"""
