/** Takes the place of "bun:test" in an executable, which has `expect` but no test runner. It has only what parsers.ts needs. */
import type * as original from "bun:test";

export { expect } from "bun:test";

type Body = (...row: unknown[]) => unknown;
type Declare = (name: string, body: Body) => void;

interface TestFile {
  readonly tests: { readonly name: string; readonly body: Body }[];
  readonly cleanUps: Body[];
}

let file: TestFile = { tests: [], cleanUps: [] };

export const test = withVariants((name, body) => file.tests.push({ name, body })) as typeof original.test;
export const describe = withVariants((_, body) => body()) as typeof original.describe;

export function afterEach(cleanUp: Body): void {
  file.cleanUps.push(cleanUp);
}

/** The part of `make soak` has a timeout for all tests together. */
export function setDefaultTimeout(_timeoutMs: number): void {}

/** Loads one file after the other, runs its tests, and ends the process. */
export async function runFiles(loaders: Readonly<Record<string, () => Promise<unknown>>>): Promise<never> {
  let passed = 0;
  let failed = 0;
  for (const [path, load] of Object.entries(loaders)) {
    file = { tests: [], cleanUps: [] };
    await load();
    if (file.tests.length === 0) throw new Error(`${path} has declared no test`);
    process.stdout.write(`${path}: ${file.tests.length} tests\n`);
    for (const { name, body } of file.tests) {
      try {
        await body();
        passed += 1;
      } catch (error) {
        failed += 1;
        process.stdout.write(`FAILED ${name}\n${Bun.inspect(error)}\n`);
      }
      for (const cleanUp of file.cleanUps) await cleanUp();
    }
  }
  process.stdout.write(`${passed} passed, ${failed} failed\n`);
  return process.exit(failed === 0 ? 0 : 1);
}

/** Adds `each`. */
function withVariants(declare: Declare): Declare {
  const each = (rows: readonly unknown[]) => (name: string, body: Body) => {
    for (const [at, row] of rows.entries())
      declare(`${name} (row ${at})`, () => (Array.isArray(row) ? body(...row) : body(row)));
  };
  return Object.assign(declare, { each });
}
