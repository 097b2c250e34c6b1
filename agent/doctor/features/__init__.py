"""Checks of individual features. Each module here defines `async def check(facts, paths) -> list[Check]`.

A check returns an empty list where its feature is not in use. It must work while the daemons are down.
"""
