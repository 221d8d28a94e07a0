// Talks to the command that serves this page. The token is kept in localStorage, which all tabs
// share. A cookie would also be sent to every other port of this machine.

const TOKEN = "flowkeeper-trade-token";
const TIMEOUT_MS = { GET: 5_000, POST: 90_000 }; // a preview reads several chains
export const SILENCE = "The command does not answer. If it has ended, so has its protection.";

export async function command(path, body, token = localStorage.getItem(TOKEN) ?? "") {
  const method = body ? "POST" : "GET";
  const options = {
    method,
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(TIMEOUT_MS[method]),
  };
  const value = await fetch(`${path}?token=${encodeURIComponent(token)}`, options)
    .then((response) => response.json())
    .catch(() => {
      throw new Error(SILENCE);
    });
  if (value?.error) throw new Error(value.error);
  return value;
}

/**
 * Exchange the address's token, which works once. If it is used up, the stored token may still
 * work.
 */
export async function enter() {
  const token = location.hash.slice(1);
  if (!token) return;
  history.replaceState(null, "", location.pathname);
  await command("enter", {}, token).then(
    (secret) => localStorage.setItem(TOKEN, secret),
    () => {},
  );
}
