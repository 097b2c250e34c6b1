"""The index of references: which entries in the cluster store name a node, storage, guest or other object.

Each reference is declared once, with `refers_to` in an option table or in `sources`. Node renames, the "used by" list,
`config check` and health all derive from these declarations.
"""
