import Ajv from "ajv";
import addFormats from "ajv-formats";

const validate = addFormats(new Ajv({ allErrors: true })).compile({
  type: "object",
  required: ["name"],
  properties: { name: { type: "string", pattern: "^\\p{Lu}\\p{Ll}+$" }, due: { type: "string", format: "date-time" } },
});

export const run = () => [
  validate({ name: "Özdemir", due: "2030-07-01T02:00:00+02:00" }),
  validate({ name: "özdemir", due: "2030-02-30T00:00:00Z" }),
  validate.errors,
];
