import { z } from "zod";

const Order = z.object({ id: z.uuid(), email: z.email(), total: z.coerce.number().positive(), mood: z.emoji() });

export const run = () => [
  Order.parse({ id: "3f2b8c1e-6d4a-4f7b-9a3e-1c2d3e4f5a6b", email: "a@example.com", total: "30.30", mood: "🎉" }),
  Order.safeParse({ id: "1", email: "a@", total: -1, mood: "x" }).error.issues.map((it) => [it.path, it.message]),
  z.url().safeParse("https://example.com/a?b").success,
];
