import { Mirror } from '../../http/live/mirror.js'
import type { ActivityEntry, LiveMessage } from '../../http/live/protocol.js'
import type { PeerAddress } from '../common/arguments.js'
import type { PeerCommandOptions } from '../common/peer-command.js'
import { print, printJSON } from '../common/output.js'
import { FeedConnection } from './feed.js'
import { renderScreen } from './screen.js'
import { renderLine, type StyledText } from './style.js'
import { type KeyAction, Terminal } from './terminal.js'

/** Maximum number of activity entries kept for display. */
const maxActivityEntries = 500
const reconnectDelayMs = 1_000
/** How often the screen is redrawn, because the displayed ages change even when no messages arrive. */
const redrawIntervalMs = 1_000
/** Maximum line length when stdout is not a terminal. */
const maxColumns = 10_000

/** Prints the state of a cluster once. */
export async function printClusterOnce(address: PeerAddress, options: PeerCommandOptions): Promise<void> {
  const mirror = await new Promise<Mirror>((resolve, reject) => {
    const feed = new FeedConnection(address, options, {
      message: (message) => {
        const seen = new Mirror()
        seen.apply(message)
        feed.close()
        resolve(seen)
      },
      onEnd: reject,
    })
  })
  if (options.json) return printJSON(toSnapshotJSON(mirror))
  const hasColours = process.stdout.isTTY && !process.env['NO_COLOR']
  const scene = { mirror, activity: undefined, note: { text: '' }, scrollOffset: 0 }
  const columns = process.stdout.isTTY ? process.stdout.columns : maxColumns
  for (const line of renderScreen(scene, Infinity)) print(renderLine(line, columns, hasColours))
}

function toSnapshotJSON({ at, self, peers, rumours, workers, apps, history, problems }: Mirror): object {
  const rows = (of: ReadonlyMap<string, object>): object[] => [...of.values()]
  const tables = { peers: rows(peers), rumours: rows(rumours), workers: rows(workers), apps: rows(apps) }
  return { at, self, ...tables, problems: rows(problems), history }
}

/** Shows the live state of a cluster on a terminal. */
export class LiveView {
  readonly #address: PeerAddress
  readonly #options: PeerCommandOptions
  readonly #terminal: Terminal
  readonly #mirror = new Mirror()
  #activity: ActivityEntry[] = []
  #feed: FeedConnection | undefined
  #connectionStatus: StyledText = { text: 'connecting', look: 'warn' }
  #isPaused = false
  #scrollOffset = 0
  #reconnectTimer: NodeJS.Timeout | undefined
  #finish: (error?: Error) => void = () => undefined

  constructor(
    address: PeerAddress,
    options: PeerCommandOptions,
    hasColours: boolean,
    input: NodeJS.ReadStream,
    output: NodeJS.WriteStream,
  ) {
    this.#address = address
    this.#options = options
    this.#terminal = new Terminal(input, output, hasColours, {
      key: (key) => this.#handleKey(key),
      resized: () => this.#draw(),
    })
  }

  /** Resolves when the user quits. Rejects if the first connection fails. */
  async run(interrupted: AbortSignal): Promise<void> {
    const ended = new Promise<void>((resolve, reject) => {
      this.#finish = (error) => (error === undefined ? resolve() : reject(error))
    })
    const quit = (): void => this.#finish()
    interrupted.addEventListener('abort', quit)
    process.once('SIGHUP', quit)
    this.#connect()
    const timer = setInterval(() => this.#isPaused || this.#draw(), redrawIntervalMs)
    try {
      await ended
    } finally {
      clearInterval(timer)
      clearTimeout(this.#reconnectTimer)
      this.#feed?.close()
      this.#terminal.close()
    }
  }

  #connect(): void {
    this.#feed = new FeedConnection(this.#address, this.#options, {
      message: (message) => this.#handleMessage(message),
      onEnd: (error) => this.#handleDisconnect(error),
    })
  }

  #handleMessage(message: LiveMessage): void {
    const isFirst = this.#mirror.self === undefined
    this.#mirror.apply(message)
    if (message.type === 'snapshot') this.#connectionStatus = { text: 'live', look: 'good' }
    else this.#activity = [...this.#activity, ...(message.stream ?? [])].slice(-maxActivityEntries)
    // Only switch to full screen after the first message, so that an initial connection error appears on the normal
    // screen.
    if (isFirst) this.#terminal.open()
    if (!this.#isPaused) this.#draw()
  }

  #handleDisconnect(error: Error): void {
    if (this.#mirror.self === undefined) return this.#finish(error)
    this.#connectionStatus = { text: `lost: ${error.message}; retrying`, look: 'bad' }
    this.#draw()
    this.#reconnectTimer = setTimeout(() => this.#connect(), reconnectDelayMs)
  }

  #handleKey(key: KeyAction): void {
    const page = Math.max(1, Math.floor(this.#terminal.rows / 3))
    const steps = { up: -1, down: 1, pageUp: -page, pageDown: page, top: -Infinity }
    if (key === 'quit') return this.#finish()
    if (key === 'pause') this.#isPaused = !this.#isPaused
    else this.#scrollOffset = Math.max(0, Math.min(this.#mirror.peers.size - 1, this.#scrollOffset + steps[key]))
    this.#draw()
  }

  #draw(): void {
    const note: StyledText = this.#isPaused
      ? { text: 'paused; press space to continue', look: 'warn' }
      : this.#connectionStatus
    const scene = { mirror: this.#mirror, activity: this.#activity, note, scrollOffset: this.#scrollOffset }
    this.#terminal.show(renderScreen(scene, this.#terminal.rows))
  }
}
