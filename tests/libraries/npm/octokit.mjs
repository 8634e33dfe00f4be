import { Octokit } from "@octokit/rest";

export async function run(baseUrl) {
  const { issues } = new Octokit({ baseUrl, auth: "fake" }).rest;
  return [
    (await issues.create({ owner: "shop", repo: "orders", title: "Refund failed", labels: ["bug"] })).data,
    await issues
      .get({ owner: "shop", repo: "missing", issue_number: 1 })
      .catch((error) => [error.status, error.message]),
  ];
}
