import { handlerProcess, packageProcess } from "../modules/process.mjs";
import { defineHidden } from "./hidden.mjs";

defineHidden("process", () => packageProcess);
defineHidden("handlerProcess", () => handlerProcess, "process");
