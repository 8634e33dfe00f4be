import "../globals/timeout.mjs";
import promises from "./timers-promises.mjs";

export default { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate, clearImmediate, promises };
