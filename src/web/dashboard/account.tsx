import { useLayoutEffect, useRef } from "preact/hooks";
import { Alert } from "./alert.tsx";
import { hasToken, logIn, logOut, tokenEvents, type ViewerRights } from "./api.ts";
import { useAction } from "./hooks.ts";
import { discardEditsForLogout } from "./keys/unsaved-edits.ts";

interface AccountProps {
  readonly rights: ViewerRights;
  readonly onLoginChanged: () => void;
}

/**
 * Shows the current user, with a button to log in or out. A user who is identified by a client certificate can still
 * log in as a different user.
 */
export function AccountMenu({ rights: { user, authEnabled }, onLoginChanged }: AccountProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const { isRunning, error, run } = useAction();
  const isLoggedIn = user !== "" && hasToken();
  // Until the next poll of the rights, the page would offer only "Log out", which discards unsaved edits.
  useLayoutEffect(() => {
    if (!isLoggedIn) return undefined;
    tokenEvents.addEventListener("refused", onLoginChanged, { once: true });
    return () => tokenEvents.removeEventListener("refused", onLoginChanged);
  }, [isLoggedIn, onLoginChanged]);

  const toggle = (): void => {
    if (isLoggedIn && !discardEditsForLogout()) return;
    logOut();
    if (isLoggedIn) onLoginChanged();
    else dialog.current?.showModal();
  };

  const submit = async (form: HTMLFormElement): Promise<void> => {
    const fields = new FormData(form);
    await logIn(String(fields.get("user")), String(fields.get("password")));
    dialog.current?.close();
    onLoginChanged();
  };

  return (
    <>
      {user !== "" && <span class="badge muted">{user}</span>}
      {authEnabled && (
        <button class={user === "" ? "primary" : ""} onClick={toggle}>
          {isLoggedIn ? "Log out" : "Log in"}
        </button>
      )}
      <dialog
        ref={dialog}
        class="card"
        aria-label="Log in"
        onClose={({ currentTarget }) => currentTarget.querySelector("form")?.reset()}
      >
        <form
          class="stack"
          onSubmit={(event) => {
            event.preventDefault();
            run(() => submit(event.currentTarget));
          }}
        >
          <h2>Log in to RaftKV</h2>
          <label class="field">
            User
            <input name="user" autocomplete="username" autocapitalize="none" required />
          </label>
          <label class="field">
            Password
            <input name="password" type="password" autocomplete="current-password" required />
          </label>
          <Alert error={error} />
          <div class="row">
            <button class="primary" aria-disabled={isRunning}>
              Log in
            </button>
            <button type="button" onClick={() => dialog.current?.close()}>
              Cancel
            </button>
          </div>
        </form>
      </dialog>
    </>
  );
}
