// A real OpenID Connect provider on a free port, with the clients `ann` and `bob`.

import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { createServer } from "node:http";

import Provider from "oidc-provider";

export let issuer;
let server;

const key = (kid, alg, type, options) => ({
  ...generateKeyPairSync(type, options).privateKey.export({ format: "jwk" }),
  kid,
  alg,
  use: "sig",
});

// What a token is for: its audience, and how it is signed.
export const RESOURCES = {
  "urn:sprag": { audience: "sprag", sign: { alg: "RS256" } },
  "urn:sprag:curve": { audience: "sprag", sign: { alg: "ES256" } },
  "urn:sprag:pss": { audience: "sprag", sign: { alg: "PS256" } },
  "urn:shop": { audience: "shop", sign: { alg: "RS256" } },
};

export async function startProvider() {
  server = createServer();
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  issuer = `http://127.0.0.1:${server.address().port}`;
  const provider = new Provider(issuer, {
    clients: ["ann", "bob"].map((client_id) => ({
      client_id,
      client_secret: "secret",
      grant_types: ["client_credentials"],
      redirect_uris: [],
      response_types: [],
    })),
    cookies: { keys: ["a"] },
    jwks: {
      keys: [
        key("rsa", "RS256", "rsa", { modulusLength: 2048 }),
        key("pss", "PS256", "rsa", { modulusLength: 2048 }),
        key("curve", "ES256", "ec", { namedCurve: "P-256" }),
      ],
    },
    features: {
      devInteractions: { enabled: false },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        enabled: true,
        getResourceServerInfo: (_, resource) => {
          const { audience, sign } = RESOURCES[resource];
          return { audience, scope: "look act order", accessTokenFormat: "jwt", accessTokenTTL: 3_600, jwt: { sign } };
        },
      },
    },
  });
  server.on("request", provider.callback());
}

export function stopProvider() {
  server.close();
  server.closeAllConnections();
}

export async function token(client, resource, scope) {
  const answer = await fetch(`${issuer}/token`, {
    method: "POST",
    headers: { authorization: `Basic ${btoa(`${client}:secret`)}` },
    body: new URLSearchParams({ grant_type: "client_credentials", resource, scope }),
  });
  const json = await answer.json();
  assert.equal(answer.status, 200, JSON.stringify(json));
  return json.access_token;
}
