/** Follows docs/configuration.md with a real nginx. */
import { expect } from "bun:test";
import { join } from "node:path";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";
import { blocksIn, commandsIn, readPage } from "./pages.ts";
import { Terminal } from "./terminal.ts";

const NGINX = Bun.which("nginx");
const { longTest } = needs("network namespaces and nginx", NGINX !== null && whyUnavailable() === null);

const PAGE = readPage("docs/configuration.md");

/** Keeps all files of nginx in the test's directory. */
const NGINX_WRAPPER = `#!/bin/sh
case "$*" in *-c*) ;; *) set -- "$@" -c "$HOME/nginx.conf" ;; esac
exec ${NGINX} -p "$HOME" -e stderr -g "pid nginx.pid;" "$@"`;
const LOCAL_PATHS = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
  (name) => `${name}_temp_path ${name};`,
);

const INSTANCE = `Bun.serve({ hostname: "127.0.0.1", port: process.argv[1], fetch: () => new Response(process.argv[1]) })`;
const REQUEST = `console.log(await (await fetch("http://127.0.0.1:8080")).text())`;

longTest("a merged change and a new instance reach nginx, also across the death of the leader", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE, bun: process.execPath });
  const { deployment } = terminal;
  const write = (name: string, text: string) => Bun.write(join(deployment.directory, name), text);
  await write("bin/nginx", NGINX_WRAPPER);
  await terminal.run("chmod +x bin/nginx");
  const [settings = "", template = ""] = ["yaml", "liquid"].map((language) => blocksIn(PAGE, language)[0]);
  await write("proxy.yaml", settings);
  await write(
    "nginx.conf.liquid",
    template.replace("http {", `http { access_log off; ${LOCAL_PATHS.join(" ")}`),
  );
  await terminal.enter("raftkv --start 3");
  for (const port of [8081, 8082]) terminal.start(`instance ${port}`, `bun -e '${INSTANCE}' ${port}`);

  for (const example of commandsIn(PAGE)) {
    const command = example.command.replaceAll("/etc/nginx/", "$HOME/");
    if (command === "nginx") await terminal.run("nginx > nginx.log 2>&1");
    else if (command.includes("--watch")) terminal.start("render", command);
    else if (command.includes("--dry-run"))
      expect(await terminal.run(`${command}; test $? = 1`)).toContain("limits/body");
    else expect(await terminal.run(command)).toContain(example.output);
  }
  const answers = (port: string) =>
    waitFor(`an answer from ${port}`, async () => (await terminal.run(`bun -e '${REQUEST}'`)) === port);
  await answers("8081");

  const leaderPid = JSON.parse(await terminal.run("raftkv status --json")).members.find(
    (member: { server?: { role: string } }) => member.server?.role === "leader",
  ).server.pid;
  process.kill(leaderPid, "SIGKILL");
  await terminal.repeat("raftkv put /services/api/two 127.0.0.1:8082");
  await answers("8082");

  await write("proxy.yaml", settings.replace("10m", "much"));
  await terminal.run("raftkv apply proxy.yaml --prefix /config/proxy/ --yes");
  await waitFor("the warning", () => deployment.process("render").output().includes("stays as it is"));
  expect(await terminal.run("cat nginx.conf")).toContain("client_max_body_size 10m;");
  await write("proxy.yaml", settings.replace("10m", "20m"));
  await terminal.run("raftkv apply proxy.yaml --prefix /config/proxy/ --yes");
  await terminal.repeat("grep -q 'client_max_body_size 20m;' nginx.conf");
});
