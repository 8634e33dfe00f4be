import sympy


def run(_):
    x = sympy.Symbol("x")
    return [str(sympy.solve(x**2 - 2)), str(sympy.diff(x * sympy.sin(x))), str(sympy.factorint(2**40 + 1))]
