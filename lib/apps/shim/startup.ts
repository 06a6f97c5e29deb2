/** Finds the app's handler or `message` listener, and tells the peer when the app is ready for tasks. */
import { pathToFileURL } from 'node:url'
import type { Handler } from './handlers.js'
import { hasOpenResources } from './operations.js'
import { ignore, postToPeer, settings } from './peer.js'
import { runOutsideTask } from './task.js'
import { isListening, scheduleDelivery } from './turns.js'

type Exports = { default?: unknown; telepathine?: unknown } | null | undefined

/** An app that doesn't accept tasks is reported as started this long after it has loaded. */
const startedReportDelayMs = 1_000

/** The exported function, once it is known to be the handler. */
export let handler: Handler | undefined
let hasHadListener = false
let hasLoaded = false

/** Reports `ready` once the main module has run and the app accepts tasks. */
export function startUp(): void {
  process.on('newListener', (name) => name === 'message' && runOutsideTask(() => setImmediate(serveListener)))
  setImmediate(serveListener)
  // Poll as well, because process.removeAllListeners() would remove the listener above.
  const poll = setInterval(() => (hasHadListener ? clearInterval(poll) : serveListener()), startedReportDelayMs).unref()
  const { mainModule, argv } = process
  const url = pathToFileURL(argv[1] ?? '').href
  setTimeout(reportUnfinishedHandler, startedReportDelayMs, url).unref()
  const loading: Promise<Exports> = mainModule ? Promise.resolve(undefined) : import(url)
  // Rejections can be ignored here, because an error while loading the module terminates the process anyway.
  loading.then((loaded) => handleLoaded(loaded ?? (mainModule?.exports as Exports)), ignore)
}

function handleLoaded(exported: Exports): void {
  hasLoaded = true
  postToPeer({ $telepathine: 'exported' })
  setTimeout(() => postToPeer({ $telepathine: 'started' }), startedReportDelayMs).unref()
  try {
    useExportAsHandler(exported)
  } catch {
    // Exports that throw when accessed, such as strict config objects, don't contain a handler.
  }
  serveListener()
}

function serveListener(until = performance.now() + settings.topLevelMs): void {
  if (handler || !isListening()) return
  hasHadListener = true
  // If only stdout, stderr and the IPC channel are open, the module's top-level code must be waiting for a message. In
  // that case, report `ready` without waiting for the module to finish loading.
  const isEarly = !hasLoaded && hasOpenResources()
  if (isEarly && performance.now() < until) setTimeout(serveListener, 50, until).unref()
  else postToPeer({ $telepathine: 'ready', isEarly })
  scheduleDelivery()
}

/**
 * Tells the peer if an ES module that is still loading has an export named `telepathine`. This works by loading a
 * generated module that imports that name and throws `true`. If the export is missing, loading fails with a link error
 * before anything is thrown.
 */
async function reportUnfinishedHandler(url: string): Promise<void> {
  if (hasLoaded || hasHadListener) return
  const probe = `import 'data:text/javascript,throw true'; import { telepathine } from ${JSON.stringify(url)}`
  const thrown: unknown = await import(`data:text/javascript,${encodeURIComponent(probe)}`).catch((error) => error)
  if (thrown === true && !hasLoaded) postToPeer({ $telepathine: 'exported', as: 'unfinished' })
}

/**
 * Uses the module's exported function as the task handler in either of these cases:
 *
 * - The module declares `telepathine = 'handler'`.
 * - The process is about to exit without a `message` listener.
 *
 * In any other case, the function may have another purpose, and the app may add a listener later.
 */
function useExportAsHandler(exported: Exports): void {
  const run = [exported, exported?.default].find((each): each is Handler => typeof each === 'function')
  // Both classes and frozen functions have a read-only `prototype` property.
  const isFixed = run && Reflect.getOwnPropertyDescriptor(run, 'prototype')?.writable === false
  if (exported?.telepathine === 'handler') {
    const isClass = isFixed && Function.prototype.toString.call(run).startsWith('class')
    return run && !isClass ? serveHandler(run) : postToPeer({ $telepathine: 'exported', as: 'missing' })
  }
  if (!run || isFixed) return
  // Skip functions that don't look like handlers, such as an Express app or `main`. Waiting for `beforeExit` isn't
  // enough to rule these out, because a program that failed to start also emits that event.
  const isOther = run.length > 2 || (run.length === 0 && !/^$|default|handle/i.test(run.name))
  postToPeer({ $telepathine: 'exported', as: isOther ? 'other' : 'undeclared' })
  if (isOther) return
  // Wait for the second `beforeExit` event, because the app's own listener may start more work on the first one.
  const serveIfIdle = (code: number): unknown => code === 0 && !hasHadListener && !isListening() && serveHandler(run)
  process.once('beforeExit', () => setImmediate(() => process.once('beforeExit', serveIfIdle)))
}

function serveHandler(run: Handler): void {
  handler = run
  process.channel?.ref()
  postToPeer({ $telepathine: 'ready' })
}
