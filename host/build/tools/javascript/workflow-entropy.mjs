// Keeps a workflow's function from drawing random bytes. Only a bundle with workflows includes it.
//
// Packages keep such bytes in a pool or as the start of a counter. Every step starts from the function's memory, and
// would therefore get the same ids. `Math.random` and `crypto.randomUUID` keep nothing, and stay available.

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));

function refuseDraw() {
  const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
  const { checkRandomBytes } = host.imports["sprag:handler/workflow"];
  if (checkRandomBytes) checkRandomBytes(`getRandomValues or node:crypto${runtime.describePlace(new Error())}`);
  // Contract 0.1.6 lacks that function.
  else runtime.refuse("random-bytes", "a workflow cannot draw random bytes outside a step; move that code into a step");
}

// The functions of node:crypto draw through this one.
crypto.getRandomValues = new Proxy(crypto.getRandomValues, {
  apply(draw, receiver, values) {
    if (host.isInWorkflowFunction) refuseDraw();
    return Reflect.apply(draw, receiver, values);
  },
});
