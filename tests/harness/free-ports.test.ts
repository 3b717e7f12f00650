import { expect } from "bun:test";
import { longTest } from "../long-test.ts";
import { freePorts } from "./free-ports.ts";

/** Without reservations, some of so many random ports would be the same. */
const TIMES = 300;
const COUNT = 4;

const PROGRAM = `
  const { freePorts } = require(${JSON.stringify(require.resolve("./free-ports.ts"))});
  const firsts = [];
  for (let n = 0; n < ${TIMES}; n += 1) firsts.push(await freePorts(${COUNT}));
  console.log(JSON.stringify(firsts));
  process.exit(0);
`;

longTest("no two tests get the same ports, also in different processes", async () => {
  const firsts: number[] = [];
  for (let n = 0; n < TIMES; n += 1) firsts.push(await freePorts(COUNT));
  const other = Bun.spawn([process.execPath, "-e", PROGRAM], { stdout: "pipe", stderr: "inherit" });
  firsts.push(...(JSON.parse(await other.stdout.text()) as number[]));
  expect(firsts).toHaveLength(2 * TIMES);
  const ports = firsts.flatMap((first) => Array.from({ length: COUNT }, (_, i) => first + i));
  expect(new Set(ports).size).toBe(ports.length);
});
