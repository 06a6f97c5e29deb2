/** Lists the modules that the app has loaded, so that the peer can tell whether its code has changed. */
import { fileURLToPath } from 'node:url'

let hasThreads = false

export function watchThreads(): void {
  // Wait a tick, so that the thread from `watchParent` isn't mistaken for one of the app's threads.
  process.nextTick(() => process.once('worker', () => (hasThreads = true)))
}

/** Returns the modules' files, or undefined if they are unknown. Only the inspector can list ES modules. */
export function listLoadedFiles(): string[] | undefined {
  if (hasThreads) return undefined
  const files = Object.keys(require.cache)
  try {
    const session = new (process.getBuiltinModule('node:inspector').Session)()
    session.connect()
    session.on('Debugger.scriptParsed', ({ params: { url } }) => {
      if (url.startsWith('file:')) files.push(fileURLToPath(url))
    })
    session.post('Debugger.enable')
    session.disconnect()
    return files.filter((file) => file !== __filename)
  } catch {
    return undefined
  }
}
