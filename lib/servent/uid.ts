import { randomBytes } from 'node:crypto'

/**
 * Creates a unique ID of 24 uppercase hexadecimal digits: 8 for the time in seconds, 4 for the process ID, and 12
 * random.
 */
export function createUid(): string {
  const seconds = Math.floor(Date.now() / 1_000)
    .toString(16)
    .padStart(8, '0')
  const pid = (process.pid & 0xffff).toString(16).padStart(4, '0')
  return `${seconds}${pid}${randomBytes(6).toString('hex')}`.toUpperCase()
}

/** Whether a value has the format produced by {@link createUid}. */
export function isUid(value: unknown): value is string {
  return typeof value === 'string' && /^[0-9A-F]{24}$/.test(value)
}
