// Talks to the command that serves this page. Its texts are inserted as text, never as markup.

import { $ } from "../common.js";

const POLL_MS = 500;

export const say = (text) => {
  $("#say").textContent = text;
};
export const pause = () => new Promise((resolve) => setTimeout(resolve, POLL_MS));

export async function command(path, body) {
  const options = body && { method: "POST", body: JSON.stringify(body) };
  const response = await fetch(
    `${path}?token=${encodeURIComponent(location.hash.slice(1))}`,
    options,
  ).catch(() => {
    throw new Error("The command has ended. The terminal shows the result.");
  });
  const value = await response.json();
  if (!response.ok) throw new Error(value.error);
  return value;
}
