import { readFileSync } from 'node:fs'

/** Bytes sent through a network interface so far, including packet headers, or NaN if there is no such counter. */
export function interfaceBytes(name: string): number {
  try {
    const line =
      readFileSync('/proc/net/dev', 'utf8')
        .split('\n')
        .find((text) => text.trim().startsWith(`${name}:`)) ?? ''
    return Number(line.trim().split(/\s+/)[9])
  } catch {
    return NaN
  }
}
