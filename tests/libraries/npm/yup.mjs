import { array, date, number, object, string } from "yup";

const order = object({ email: string().email().required(), due: date(), items: array(number().integer().min(1)) });

export const run = async () => [
  await order.validate({ email: "a@example.com", due: "2030-07-01", items: ["2", 3] }),
  await order.validate({ email: "a@", items: [0, 1.5] }, { abortEarly: false }).catch((error) => error.errors),
];
