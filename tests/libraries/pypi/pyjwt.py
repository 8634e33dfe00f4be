import jwt

SECRET = "0123456789abcdef0123456789abcdef"


def run(_):
    token = jwt.encode({"name": "Müller", "exp": 1700000000}, SECRET)
    results = [token, jwt.decode(token, SECRET, ["HS256"], {"verify_exp": False})]
    for secret in (SECRET, SECRET.upper()):
        try:
            jwt.decode(token, secret, ["HS256"])
        except jwt.InvalidTokenError as error:
            results.append(repr(error))
    return results
