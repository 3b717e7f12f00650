/**
 * A member in etcd's place starts again to get the settings of the runtime. Importing this module does that at once. It must be the
 * first import of the program: loading the other modules is half of the CPU time of a start, and would be done twice.
 */
import { basename } from "node:path";
import { takeEtcdName, takeServerEnvironment } from "./etcd/server-environment.ts";

const isLink = basename(process.argv0) === "etcd";
const isEtcd = isLink || process.argv[2] === "etcd";
const startsNoMember = process.argv.some((arg) => /^--?(?:check|h|help|version)(?:=|$)/.test(arg));
if (isEtcd && !startsNoMember) takeServerEnvironment();
if (isLink) takeEtcdName();
