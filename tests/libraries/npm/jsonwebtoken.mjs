import jwt from "jsonwebtoken";

const verify = (...values) =>
  new Promise((resolve) => jwt.verify(...values, (error, it) => resolve(error?.message ?? it)));

export async function run() {
  const token = jwt.sign({ name: "Müller", iat: 1700000000 }, "secret", { expiresIn: "1h" });
  return [
    token,
    await verify(token, "secret", { clockTimestamp: 1700000001 }),
    await verify(token, "secret"),
    await verify(token, "another secret"),
  ];
}
