/** An API server with one namespace, and the files of a service account for it. */
import type { ApiAccess, ApiObject } from "../../../src/cli/kubernetes/api.ts";
import { createCa, createCertificate } from "../../../src/cli/shared/certificates.ts";
import { temporaryDirectory } from "../temporary-directory.ts";

const PATH = /^\/(?:api\/v1(?!.*statefulsets)|apis\/apps\/v1)\/namespaces\/storage\/(\w+)\/?(.*)$/;

export interface MockApi extends AsyncDisposable {
  readonly access: ApiAccess;
  /** By "RESOURCE/NAME". */
  readonly objects: Map<string, ApiObject>;
  token: string;
  /** Can replace the answer to a call that has taken effect. */
  deliver: (response: Response) => Response | Promise<Response>;
}

export async function mockApi(
  certifiedHost: string = "127.0.0.1",
  host: string = "127.0.0.1",
): Promise<MockApi> {
  const directory = await temporaryDirectory();
  const ca = await createCa();
  for (const [name, text] of Object.entries({ "ca.crt": ca.cert, token: "first", namespace: "storage" }))
    await Bun.write(`${directory.path}/${name}`, text);
  let version = 0;

  async function answer(request: Request): Promise<Response> {
    const [, resource, nameInPath] = PATH.exec(new URL(request.url).pathname) ?? [];
    const sent = request.method === "GET" ? null : ((await request.json()) as ApiObject);
    const name = (request.method === "POST" ? sent?.metadata.name : nameInPath) ?? "";
    const refusal = (status: number, message: string): Response =>
      Response.json({ message, details: { name } }, { status });
    if (request.headers.get("authorization") !== `Bearer ${api.token}`) return refusal(401, "Unauthorized");
    const stored = api.objects.get(`${resource}/${name}`);
    if (stored === undefined && request.method !== "POST") return refusal(404, "not found");
    if (sent === null) return Response.json(stored);
    if (sent.metadata.resourceVersion !== stored?.metadata.resourceVersion) return refusal(409, "conflict");
    const next = { ...sent, metadata: { name, resourceVersion: String(++version) } };
    api.objects.set(`${resource}/${name}`, next);
    return Response.json(next);
  }

  const server = Bun.serve({
    hostname: host,
    port: 0,
    tls: await createCertificate(ca, { name: "api", hosts: [certifiedHost], days: 1 }),
    fetch: async (request): Promise<Response> => api.deliver(await answer(request)),
  });
  const api: MockApi = {
    access: { host, port: server.port ?? 0, directory: directory.path, timeoutMs: 60_000 },
    objects: new Map([["statefulsets/kv", { metadata: { name: "kv" }, spec: { replicas: 3 } }]]),
    token: "first",
    deliver: (response) => response,
    async [Symbol.asyncDispose]() {
      void server.stop(true);
      await directory[Symbol.asyncDispose]();
    },
  };
  return api;
}
