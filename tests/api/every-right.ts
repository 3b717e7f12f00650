import type { Authorizer } from "../../src/auth/rights.ts";

/** Every caller may do everything. */
export const EVERY_RIGHT = {
  check: () => ({ identity: { kind: "anonymous" }, passwordRevision: null }),
  permissionErrorFor: () => null,
  authorOf: () => "",
  waitForLatestPermissions: async () => {},
  onPermissionsChanged: () => () => {},
} as unknown as Authorizer;
