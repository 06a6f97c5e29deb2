import { closeSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { createDebug } from '../../common/debug.js'
import { warnOnce } from '../../common/warnings.js'
import { defaultSocketDir } from '../names.js'

const log = createDebug('telepathine:netcluster')

const tallyBytes = 6

/**
 * The number of messages that the server has had for one connection, in a file beside the sockets.
 *
 * A full socket cannot carry the number of messages that wait behind it, and a killed server cannot send it later. So
 * the server writes the tally whenever the socket does not take a message. When the connection ends, the agent compares
 * it with its own count. On Windows there is no folder, and no tally.
 */
export class Tally {
  readonly #path: string
  #file: number | undefined
  #isWritable = process.platform !== 'win32'

  /** @param uuid of the connection */
  constructor(socketdir: string | undefined, uuid: string) {
    this.#path = join(resolve(socketdir ?? defaultSocketDir()), `${encodeURIComponent(uuid)}.tally`)
  }

  /** Writes the count. It is synchronous, because the messages may be confirmed to their sender next. */
  write(count: number): void {
    if (!this.#isWritable) return
    const bytes = Buffer.alloc(tallyBytes)
    bytes.writeUIntBE(count, 0, tallyBytes)
    try {
      this.#file ??= openSync(this.#path, 'w', 0o600)
      writeSync(this.#file, bytes, 0, tallyBytes, 0)
    } catch (error) {
      const effect = 'if this server is killed, a slow agent will not learn how many messages it missed'
      warnOnce('tally', `cannot write to socketdir (${String(error)}): ${effect}`)
    }
  }

  /** Ends the writing. The file stays only if the agent still needs it. */
  close({ isNeeded }: { isNeeded: boolean }): void {
    this.#isWritable = false
    if (this.#file === undefined) return
    closeSync(this.#file)
    this.#file = undefined
    if (!isNeeded) this.take()
  }

  /** Returns the count and removes the file; 0 without one. */
  take(): number {
    try {
      const bytes = readFileSync(this.#path)
      rmSync(this.#path, { force: true })
      return bytes.length === tallyBytes ? bytes.readUIntBE(0, tallyBytes) : 0
    } catch (error) {
      log('cannot read the tally: %s', (error as Error).message)
      return 0
    }
  }
}
