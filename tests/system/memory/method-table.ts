/** Prints the methods that clients can call, for methods.go. Only members may call the others. */
import { METHODS } from "../../../src/net/methods.ts";

const rows = [...METHODS.values()].filter(({ requiredPrivilege }) => requiredPrivilege !== "raft");
const table = rows.map(({ service, name, path }) => [`${service}/${name}`, path]);
process.stdout.write(JSON.stringify(Object.fromEntries(table)));
