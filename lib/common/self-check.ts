import { checks } from './pure/checks.js'

/** Enables self-check mode if `TELEPATHINE_CHECKS=1` is set. The protocol code can't read the environment itself. */
export function enableSelfCheckFromEnv(env = process.env): void {
  if (env['TELEPATHINE_CHECKS'] === '1') checks.isOn = true
}
