import { SignJWT, createLocalJWKSet, jwtVerify } from "jose";

// Signed by Node.js, with keys that were then discarded.
const ISSUED = [
  {
    jwk: {
      kty: "RSA",
      n: "srdf6TrpfJJo5leZUeulJ5piM_64k1es00GXRfvHg-w1d6g3xnJcFkWaCRCYtUKLRND6Y7yZODKX-_EpTuKjb91yWFyKoQN_NW-AwJ7RBv7KQXZclemjuYBEGPhcZDtT8UDmVq13vXwDv1serXR6bSYSj10Uko8lcwd_CHB6GOqiUOcDGrsJ8fi-jvjvuqm5BxDrqM-WzNvegeNSouPrIDwSJVtl6U4T-XUCHYoiuXz7sZ72ztxzNkhELchi77tKmnklGk_-tb1tCJM6sRLavcbAy8Bod6LvYAPwf1hPLj5QFlsX2ogL3JzTVvkhpEMktnxMcJ6Gyzok2oaXJ2cECw",
      e: "AQAB",
      alg: "RS256",
    },
    token:
      "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJjMSJ9.BK2HogtcKoOykV2AT5li4tdoFt_d4kMJBXG460HQElI_xLikFvUXz_9FJALVRa_DYbTWuse4dcCAreRE7mLTZLV1I3P6wf9V3AfhNawheKpIj3PBKbeI-_KxjLhVLmn0Iuoe5fQHfLzwi0cm66n0_8x6whdi8bjKH3GkI0SsnrMFEyg5jgyYVDTBzfQJZKv_99_HskjNqAGSJJt8qfkDvC-Aa0APeM87z_EPWIScLLVTF0gFuJwNdK85tn9aGD3gOZJ2ercqLAwq54o7LH5z3YtTvBDooTVz3WecA6BrqlPXfGPx-7R36nkRGUVYRbMMo993S0515bf2PYTE4Py1jg",
  },
  {
    jwk: {
      kty: "EC",
      x: "WfwgEwRis3EZupAJ5VThCtDhoc5XUm2AzSCU4kyRDKg",
      y: "3IvLM2PtG6YRrpJ16SEUqY78dJQtYTqMEGpjn6N5FKU",
      crv: "P-256",
      alg: "ES256",
    },
    token:
      "eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJjMSJ9.FRFeR9B4Snl24YXilILepSYfT0AcM1Xv9gGiwTG72Loi4LPIXJfEePOTPp3C6n86SV02jBgzJAPe04O1FuPWsw",
  },
];

export async function run() {
  const secret = new TextEncoder().encode("0123456789abcdef0123456789abcdef");
  const token = await new SignJWT({ order: 7 }).setProtectedHeader({ alg: "HS256" }).setSubject("c1").sign(secret);
  const keys = createLocalJWKSet({ keys: ISSUED.map(({ jwk }) => jwk) });
  return [
    token,
    await jwtVerify(token, secret),
    await jwtVerify(token, new Uint8Array(32)).catch((error) => error.code),
    await Promise.all(ISSUED.map(async ({ token }) => (await jwtVerify(token, keys)).payload)),
  ];
}
