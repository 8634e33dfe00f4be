import asyncio

import httpx


async def run(url):
    with httpx.Client(base_url=url, follow_redirects=True, auth=("shop", "test")) as client:
        client.get("/login")
        results = [
            client.post("/echo", json={"name": "Müller"}, params={"page": 2}).json(),
            client.post("/redirect").json(),
            client.get("/status/409").is_client_error,
        ]
    async with httpx.AsyncClient(base_url=url) as client:
        responses = await asyncio.gather(client.get("/gzip"), client.put("/echo", data={"a": "b c"}))
    return results + [response.text for response in responses]
