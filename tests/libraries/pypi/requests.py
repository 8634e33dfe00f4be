import requests
from urllib3.util import Retry


def run(url):
    with requests.Session() as session:
        session.mount("http://", requests.adapters.HTTPAdapter(max_retries=Retry(2, status_forcelist=[503])))
        session.get(f"{url}/login")
        results = [
            session.post(f"{url}/echo", json={"name": "Müller"}, params={"page": 2}, auth=("shop", "test")).json(),
            session.put(f"{url}/echo", files={"invoice": ("7.txt", b"\x00\xff")}, timeout=30).json(),
            session.post(f"{url}/echo", data=iter([b"a", b"b"])).json()["body"],
            session.post(f"{url}/redirect").json(),
            session.get(f"{url}/gzip").text,
        ]
        for status in (409, 503):
            try:
                session.get(f"{url}/status/{status}").raise_for_status()
            except requests.RequestException as error:
                results.append([type(error).__name__, str(error)])
    return results
