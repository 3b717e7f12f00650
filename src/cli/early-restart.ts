/**
 * A member in etcd's place starts again to get the settings of the runtime. Importing this module does that at once. It must be the
 * first import of the program: loading the other modules is half of the CPU time of a start, and would be done twice.
 */
import { basename } from "node:path";
import { takeServerEnvironment } from "./etcd/server-environment.ts";

const isEtcd = basename(process.argv0) === "etcd" || process.argv[2] === "etcd";
const startsNoMember = process.argv.some((arg) => /^--?(?:check|h|help|version)(?:=|$)/.test(arg));
if (isEtcd && !startsNoMember) takeServerEnvironment();
