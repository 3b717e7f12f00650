import { expect } from "bun:test";
import { join } from "node:path";
import type { Page } from "playwright-core";
import { createCa, createCertificate } from "../../src/cli/shared/certificates.ts";
import type { Deployment } from "../harness/deployment.ts";
import { PATIENT } from "../harness/settings.ts";
import { waitFor } from "../harness/waiting.ts";
import { bytes, prefix } from "../conformance/any-etcd/etcd-api.ts";
import { browserTests } from "./browser.ts";
import {
  button,
  deploy,
  forgetFailedRequests,
  hasValue,
  inspect,
  region,
  shows,
  treeRow,
} from "./dashboard-page.ts";

const longTest = browserTests();

async function logIn(page: Page, user: string, password = `${user}'s password`): Promise<void> {
  if (await page.getByRole("dialog").isHidden()) await button(page, "Log in").click();
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

async function restartWithTls(cluster: Deployment): Promise<void> {
  await cluster.stopFrontend("SIGTERM");
  const ca = await createCa();
  const { cert, key } = await createCertificate(ca, {
    commonName: "server",
    hosts: ["127.0.0.1"],
    validityDays: 90,
  });
  for (const [name, text] of Object.entries({ "ca.crt": ca.cert, "tls.crt": cert, "tls.key": key })) {
    await Bun.write(join(cluster.directory, "tls", name), text);
  }
  await cluster.writeConfig(`${PATIENT}[TLS]\nclient_auth = false\n`);
  const frontend = cluster.launchFrontend("--tls", "tls", "--start", "1");
  await waitFor("the frontend serves", () => frontend.output().includes("Ctrl-C"));
}

/** Sends the request of the button "Kill" with the token of the page. Returns the HTTP status. */
function forceKill(page: Page): Promise<number> {
  return page.evaluate(async () => {
    const token = sessionStorage.getItem("raftkv-token");
    const headers = token === null ? {} : { authorization: token };
    return (
      await fetch("/v3/raftkv/StopServer", { method: "POST", headers, body: '{"id": 0, "kill": true}' })
    ).status;
  });
}

longTest(
  "with TLS and users, the page offers what the user may do, and the rest is refused",
  async (page, errors) => {
    await using site = await deploy(1);
    const { cluster, etcd } = site;
    for (const key of ["/app/own", "/shared/read-only", "/secret"]) await cluster.put(key, "value");
    await cluster.put("/shared/read-only", "later");
    await etcd.call("KV/DeleteRange", { key: bytes("/secret") });
    await etcd.call("Auth/RoleAdd", { name: "alice" });
    for (const [start, permType] of [
      ["/app/", "READWRITE"],
      ["/shared/", "READ"],
    ] as const) {
      await etcd.call("Auth/RoleGrantPermission", { name: "alice", perm: { ...prefix(start), permType } });
    }
    for (const name of ["root", "alice"]) {
      await etcd.call("Auth/UserAdd", { name, password: `${name}'s password` });
      await etcd.call("Auth/UserGrantRole", { user: name, role: name });
    }
    await etcd.call("Auth/AuthEnable");
    await restartWithTls(cluster);

    await page.goto(`https://${cluster.frontendAddress}/#keys`);
    await shows(page, "Log in to see keys");
    expect(errors).toEqual([]);
    expect(await forceKill(page)).toBe(403);
    await logIn(page, "alice", "wrong");
    await shows(page, "The user name or the password is wrong.");
    await inspect(page, "login");
    forgetFailedRequests(errors);

    for (const close of [() => button(page, "Cancel").click(), () => page.keyboard.press("Escape")]) {
      await page.getByLabel("Password").fill("typed");
      await close();
      await hasValue(page.getByLabel("Password"), "");
      await button(page, "Log in").click();
    }

    await logIn(page, "alice");
    await hasValue(page.getByLabel("Password"), "");
    await treeRow(page, /^\/app\/own/).click();
    await page.getByLabel("Value").fill("edited");
    await button(page, "Save").click();
    await shows(region(page, "Watch"), "edited");
    await shows(region(page, "History"), /^[\d:]+ · by alice$/);
    await button(page, "Find deleted keys").click();
    await shows(page, "No key with this prefix is deleted");
    await page.getByLabel("You may read").selectOption("/shared/…");
    await treeRow(page, /^\/shared\/read-only/).click();
    await shows(page, "Version 2");
    await button(region(page, "History"), /^value/).click();
    await region(page, "Difference").waitFor();
    expect(await region(page, "History").innerText()).not.toContain("127.0.0.1");
    expect(await button(page, /Save|Delete|Restore|secret/).count()).toBe(0);
    await inspect(page, "read-only");
    await page.getByRole("link", { name: "Cluster" }).click();
    await shows(page, "Healthy");
    await shows(region(page, "Events"), "Log in as root");
    expect(await region(page, "Events").innerText()).not.toContain("from 127.0.0.1");
    expect(await page.getByRole("button").allInnerTexts()).toEqual(["Log out"]);
    expect(errors).toEqual([]);
    expect(await forceKill(page)).toBe(403);

    await button(page, "Log out").click();
    await logIn(page, "root");
    await page.getByRole("link", { name: "Keys" }).click();
    await treeRow(page, /^\/app\/own/).click();
    await shows(region(page, "History"), /· from 127\.0\.0\.1 · by alice$/);
    await page.getByRole("link", { name: "Cluster" }).click();
    page.once("dialog", (dialog) => void dialog.accept());
    await button(page, "Kill").click();
    await shows(page, "No majority");
    // No server can tell the rights now.
    await page.reload();
    await button(page, "Start").click();
    await shows(page, "Healthy");
    await page.close();
    forgetFailedRequests(errors);
  },
  { ignoreHTTPSErrors: true },
);

longTest(
  "with TLS, an expired token leads to a new login, and the unsaved edit is still there",
  async (page, errors) => {
    // Only the first token is short-lived. After the restart, a login lasts for the default time.
    await using site = await deploy(1, `${PATIENT}[Auth]\ntoken_lifetime_ms = 1000\n`);
    const root = { name: "root", password: "root's password" };
    await site.cluster.put("a", "old");
    await site.etcd.call("Auth/UserAdd", root);
    await site.etcd.call("Auth/UserGrantRole", { user: "root", role: "root" });
    await site.etcd.call("Auth/AuthEnable");
    const { token } = await site.etcd.call("Auth/Authenticate", root);
    const expiryMs = Date.now() + 1000;
    await restartWithTls(site.cluster);

    await page.goto(`https://${site.cluster.frontendAddress}/#keys?key=a`);
    await logIn(page, "root");
    const value = page.getByLabel("Value");
    await value.fill("mine");
    await waitFor("the first token has expired", () => Date.now() > expiryMs);
    // The token is swapped in the same turn as the click, so that no poll notices it first.
    await button(page, "Save").evaluate((save: HTMLElement, expired) => {
      sessionStorage.setItem("raftkv-token", expired);
      save.click();
    }, String(token));
    await shows(page, "Your unsaved edits return");
    await shows(page, "Your login has expired");
    await inspect(page, "login-expired");
    await logIn(page, "root");
    await hasValue(value, "mine");
    await button(page, "Save").click();
    await shows(page, "Version 2");
    await page.close();
    forgetFailedRequests(errors);
  },
  { ignoreHTTPSErrors: true },
);

longTest("a user who loses a permission is told so in plain words", async (page, errors) => {
  await using site = await deploy(1);
  const { cluster, etcd } = site;
  await cluster.put("/app/a", "old");
  await etcd.call("Auth/RoleAdd", { name: "alice" });
  await etcd.call("Auth/RoleGrantPermission", {
    name: "alice",
    perm: { ...prefix("/app/"), permType: "READ" },
  });
  for (const name of ["root", "alice"]) {
    await etcd.call("Auth/UserAdd", { name, password: `${name}'s password` });
    await etcd.call("Auth/UserGrantRole", { user: name, role: name });
  }
  await etcd.call("Auth/AuthEnable");
  const { token } = await etcd.call("Auth/Authenticate", { name: "root", password: "root's password" });
  await page.goto(`${site.url}#keys`);
  await logIn(page, "alice");
  await shows(region(page, "Watch"), "Live");
  // With the new rights, the page would drop the key browser and its error.
  await page.route("**/WhoAmI", (route) => route.abort());
  const callAsRoot = (path: string, request: object): Promise<Response> =>
    fetch(`${site.url}v3/${path}`, {
      method: "POST",
      headers: { authorization: String(token) },
      body: JSON.stringify(request),
    });
  expect((await callAsRoot("auth/user/revoke", { name: "alice", role: "alice" })).status).toBe(200);
  await callAsRoot("kv/put", { key: btoa("/app/b") });
  expect(await page.getByRole("alert").first().innerText()).toStartWith("Permission denied: your roles");
  await page.close();
  forgetFailedRequests(errors);
});

longTest("another website can neither act on the cluster nor frame the dashboard", async (page, errors) => {
  await using site = await deploy(1);
  const html = `<iframe src="${site.url}"></iframe>`;
  await using other = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    fetch: () => new Response(html, { headers: { "content-type": "text/html" } }),
  });
  await page.goto(other.url.href);
  await waitFor("the frame is refused", () => errors.join().includes("frame-ancestors"));
  await page.evaluate(async (url) => {
    for (const [path, body] of Object.entries({
      "kv/put": '{"key": "YQ=="}',
      "raftkv/StopServer": '{"id": 0}',
    })) {
      await fetch(`${url}v3/${path}`, { method: "POST", mode: "no-cors", body }).catch(() => {});
    }
  }, site.url);
  expect(await site.cluster.get("a")).toBeNull();
  // Chromium resolves this name to 127.0.0.1, as it would that of a website after DNS rebinding.
  expect((await page.goto(site.url.replace("127.0.0.1", "other.localhost")))?.status()).toBe(403);
  await page.close();
  errors.length = 0;
});
