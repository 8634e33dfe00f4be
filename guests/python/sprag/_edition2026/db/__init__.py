"""Interleaves the transactions of several connections, which only edition 2026 allows."""
