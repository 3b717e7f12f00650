/** `raftkv simulate --seed N --open`: serves the playground with a recording of the run. */
import { recordSimulation } from "../../../sim/playback/record-simulation.ts";
import { RECORDING_URL_PATH } from "../../../sim/playback/recording.ts";
import { runSingleSeed, type SingleRunOptions } from "../../../sim/campaign/single-run.ts";
import { pageResponse } from "../../../web/pages.ts";
import { startUserProgram } from "../../shared/process/user-program.ts";
import type { LongRunningService } from "../../shared/result.ts";

const PLAYBACK_PAGE_PATH = "/playground?simulation";

export function playbackService(run: SingleRunOptions): LongRunningService {
  return {
    kind: "service",
    name: "simulate",
    async start(signal) {
      const { text, json } = await runSingleSeed(run, signal);
      signal.throwIfAborted();
      const recording = Response.json(recordSimulation(run.seed, run.settings));
      const server = Bun.serve({
        hostname: "127.0.0.1",
        port: 0,
        routes: { [RECORDING_URL_PATH]: recording },
        fetch: servePage,
      });
      const url = `${server.url.origin}${PLAYBACK_PAGE_PATH}`;
      openBrowser(url);
      const stdout = `${text}\n\nThe playground shows this run at ${url} until you press Ctrl-C.`;
      return {
        startupMessage: { stdout, stderr: null, json: { ...json, url } },
        stopped: new Promise(() => {}),
        stop: () => server.stop(true),
      };
    },
  };
}

async function servePage({ url }: Request): Promise<Response> {
  const { pathname, search } = new URL(url);
  // Redirect to the recorded run. The dashboard at "/" has no cluster to show, and the playground loads the run only
  // with the query string of `PLAYBACK_PAGE_PATH`.
  if (pathname === "/" || (pathname === "/playground" && search === ""))
    return Response.redirect(PLAYBACK_PAGE_PATH);
  return (await pageResponse(pathname)) ?? new Response(null, { status: 404 });
}

/** Starts a browser if there is one. It is detached, so that Ctrl-C does not close it. */
function openBrowser(url: string): void {
  const program = process.env["BROWSER"] || (process.platform === "darwin" ? "open" : "xdg-open");
  if (Bun.which(program) === null) return;
  startUserProgram([program, url], { stdio: ["ignore", "ignore", "ignore"], isDetached: true });
}
