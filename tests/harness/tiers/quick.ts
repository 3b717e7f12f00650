/** Ends `make test` with its summary. The arguments are the exit codes of `bun test` and of pytest. */
import { readReport } from "./reports.ts";
import { conclude, REPORTS, saveResults } from "./summary.ts";

const [bun, python] = Bun.argv.slice(2);
const results = [
  ...readReport(`${REPORTS}/bun.xml`, Number(bun)),
  ...readReport(`${REPORTS}/python.xml`, Number(python)),
];
saveResults("test", results);
conclude(results);
