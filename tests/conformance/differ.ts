/** Builds etcd and go/differ, and compares RaftKV with etcd. The arguments are the flags of go/differ/main.go. */
import { buildDiffer, differCommand } from "./cases.ts";

await buildDiffer();
const differ = Bun.spawn([...differCommand(process.argv.slice(2))], { stdout: "inherit", stderr: "inherit" });
process.exit(await differ.exited);
