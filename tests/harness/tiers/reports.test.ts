import { expect, test } from "bun:test";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { readReport } from "./reports.ts";
import { summaryLines, withoutSkips } from "./summary.ts";

const REPORT = `<?xml version="1.0"?><testsuites tests="4"><testsuite name="a &gt; b">
  <testcase name="ok > fine" time="0.1" />
  <testcase name="loud"><system-out>&lt;failure <![CDATA[<failure>]]></system-out></testcase>
  <testcase name="bad" classname="b" file="tests/b.test.ts"><failure message="no&#10;  &quot;x&quot;">trace</failure></testcase>
  <testcase classname="tests.python.test_a" name="broken"><error message="setup">trace</error></testcase>
  <testcase name="ipv6"><skipped type="pytest.skip" message="no IPv6">test_a.py:3</skipped></testcase>
  <testcase name="later"><skipped /></testcase>
</testsuite></testsuites>`;

const TEST_FILE = `
import { test } from "bun:test";
import { longTest } from ${JSON.stringify(`${import.meta.dir}/../../long-test.ts`)};
import { needs } from ${JSON.stringify(`${import.meta.dir}/../../needs.ts`)};
needs("air", true).test("quick", () => {});
longTest.each([1, 2])("slow %d", () => {});
needs("a sun", false).longTest.each([1])("day %d", () => {});
needs("a moon", false).describe("tides", () => test("high", () => {}));
`;

async function summaryOf(xml: string | null, status: number) {
  await using directory = await temporaryDirectory();
  if (xml !== null) await Bun.write(`${directory.path}/report.xml`, xml);
  return summaryLines(readReport(`${directory.path}/report.xml`, status));
}

test("the summary keeps the start and the end of a long error", async () => {
  const failure = `<failure message="first ${"x".repeat(5000)} last">trace</failure>`;
  const [line] = await summaryOf(`<testsuites><testcase name="a">${failure}</testcase></testsuites>`, 1);
  expect(line).toMatch(/: first x{1,999} … x{1,999} last$/);
});

test("the summary names failed tests with their errors, counts skipped ones by their reason, and ignores captured output", async () => {
  expect(await summaryOf(REPORT, 1)).toEqual([
    "skipped 1: no IPv6",
    "skipped 1: no reason is given",
    'failed: tests/b.test.ts: b: bad: no "x"',
    "failed: tests.python.test_a: broken: setup",
    "2 passed, 2 failed, 2 skipped",
  ]);
});

test("a runner that failed without a failed test, or reported no test, counts as one failure", async () => {
  expect(await summaryOf('<testcase name="ok"/>', 1)).toContain("1 passed, 1 failed, 0 skipped");
  for (const xml of [null, "", "<testsuites/>"])
    expect(await summaryOf(xml, 0)).toContain("0 passed, 1 failed, 0 skipped");
});

test("long tests are not skipped in the quick tier, and a test that neither tier has run fails CI", async () => {
  await using directory = await temporaryDirectory();
  await Bun.write(`${directory.path}/a.test.ts`, TEST_FILE);
  const run = async (RAFTKV_LONG_TESTS: string) => {
    await Bun.$`${process.execPath} test --reporter=junit --reporter-outfile=a.xml`
      .cwd(directory.path)
      .env({ RAFTKV_LONG_TESTS })
      .quiet();
    return readReport(`${directory.path}/a.xml`, 0);
  };
  const quick = await run("");
  expect(summaryLines(quick)).toEqual(["skipped 1: needs a moon", "1 passed, 0 failed, 1 skipped"]);
  const long = (await run("1")).filter(({ name }) => name.includes("[long]"));
  expect(summaryLines(withoutSkips([...quick, ...long]))).toEqual([
    "failed: a.test.ts: tides: high (skipped: needs a moon)",
    "failed: a.test.ts: day 1 [long] (skipped: needs a sun)",
    "3 passed, 2 failed, 0 skipped",
  ]);
});

test("the timeout of timeout.ts applies to every file of a run", async () => {
  await using directory = await temporaryDirectory();
  for (const name of ["a", "b"])
    await Bun.write(`${directory.path}/${name}.test.ts`, 'test("hangs", () => new Promise(() => {}));');
  const { stderr } = await Bun.$`${process.execPath} test --preload ${import.meta.dir}/../../timeout.ts`
    .cwd(directory.path)
    .env({ TEST_TIMEOUT_MS: "7" })
    .nothrow()
    .quiet();
  expect(stderr.toString().match(/timed out after 7ms/g)).toHaveLength(2);
});
