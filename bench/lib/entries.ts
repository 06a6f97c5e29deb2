/** Map entries that a script passes to its children in a file, because the IPC channel can't carry binary values. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { deserialize, serialize } from 'node:v8'
import { createTempDir } from './directories.js'

export type Entry = readonly [key: string, value: unknown]

/** Writes the entries to a temporary file, and returns its path. */
export function saveEntries(entries: readonly Entry[]): string {
  const file = join(createTempDir(), 'entries')
  writeFileSync(file, serialize(entries))
  return file
}

export const loadEntries = (file: string): Entry[] => deserialize(readFileSync(file)) as Entry[]

/** Formats an entry as a line of text, for the raw TCP stream that the initial sync is compared with. */
export const toJsonLine = ([key, value]: Entry): string => `${key} ${JSON.stringify(value)}\n`
