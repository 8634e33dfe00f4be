"""Replaces a module of componentize-py that the SDK imports but does not call."""
