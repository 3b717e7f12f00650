/** `make kubernetes`: tests the chart and the image on a real node. It uses the node of `--node` if that runs. See tests/README.md. */
import { FOLDER, isNodeRunning, prepareNode, startNode } from "./node.ts";

const args = process.argv.slice(2);
const interruption = new AbortController();
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => interruption.abort());

await prepareNode();
await using _ = (await isNodeRunning()) ? null : await startNode();
if (args.includes("--node")) {
  process.stdout.write(`The node runs until Ctrl-C. Try: ${FOLDER}/client kubectl get pods -A\n`);
  while (!interruption.signal.aborted) await Bun.sleep(200);
} else {
  const parts = Bun.spawn(
    [`${FOLDER}/client`, process.execPath, `${import.meta.dir}/run-parts.ts`, ...args],
    {
      stdout: "inherit",
      signal: interruption.signal,
    },
  );
  process.exitCode = await parts.exited;
}
