import { checks } from './pure/checks.js'

/** Turns the self-check mode on if the environment has `TELEPATHINE_CHECKS=1`. The protocol cannot read it itself. */
export function enableSelfCheckFromEnv(env = process.env): void {
  if (env['TELEPATHINE_CHECKS'] === '1') checks.isOn = true
}
