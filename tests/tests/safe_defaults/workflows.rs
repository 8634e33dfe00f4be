//! A workflow repeats neither an id nor finished work.
