// The declaration that the handler's and the client's type tests share.

export interface Order {
  sku: string;
  quantity: number;
}
export type Json = string | number | null | Json[] | { [key: string]: Json };

export interface Messages {
  Quote: { body: Order; reply: { total: number; validUntil: Date } };
  PlaceOrder: { body: Order; reply: { state: "confirmed" | "expired" } };
  Approved: { body: { by: string } };
  Rejected: { body: { reason: string } };
  Audit: { body: { at: Date; tags: Set<string>; data: Json; note?: string } };
  Status: { reply: string };
  Sweep: {};
}

type Equal<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;

/** `typeOf(value).is<T>(true)` compiles only if the value has exactly that type, so `any` does not pass. */
export declare function typeOf<Actual>(value: Actual): { is<Expected>(equal: Equal<Actual, Expected>): void };
