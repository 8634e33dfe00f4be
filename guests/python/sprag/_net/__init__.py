"""Sends the requests of HTTP libraries through the host.

A handler has no sockets. This package gives it virtual ones, which parse the HTTP/1.1 request that a library writes,
pass it to the host, and serve the response as bytes. Redirects, retries, cookies and decompression therefore stay with
the library. Unit tests use the same code with a fake host. `setup` lists the replaced functions.
"""
