// Logs in with the Node.js package etcd3: see ../logins.ts.
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { Etcd3 } = require("etcd3");

async function main(port, username, password) {
  const client = new Etcd3({
    hosts: `https://localhost:${port}`,
    credentials: {
      rootCertificate: readFileSync("ca.crt"),
      certChain: readFileSync("tls.crt"),
      privateKey: readFileSync("tls.key"),
    },
    ...(username === "" ? {} : { auth: { username, password } }),
  });
  const watcher = await client.watch().key("alice/node").create();
  const [[event]] = await Promise.all([once(watcher, "put"), client.put("alice/node").value("hello")]);
  const value = await client.get("alice/node");
  const refusal = await client.get("other").string().catch(String);
  process.stdout.write(`${value}\n${event.value}\n${refusal}\n`);
  await watcher.cancel();
  client.close();
}

void main(...process.argv.slice(2));
