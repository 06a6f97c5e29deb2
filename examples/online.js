// Who is online, and on which server. Start it in several shells, and open the page of each server:
//
//   node examples/online.js 9000
//   node examples/online.js 9001 :9000
//
// A visitor is online as long as a page is open, on any server. When a server is killed, its visitors leave at once.
import { createServer } from 'node:http'
import { Telepathine } from 'telepathine'

const [port = '9000', ...seeds] = process.argv.slice(2)
/** Open pages: those that have the list, and those that wait for it. */
const [pages, newPages] = [new Set(), new Set()]
/** Names that have come, gone or moved since the last message. */
const changed = new Set()

// A message is a list of [name, servers]. The first has all visitors, later ones only the changes.
const html = `<!doctype html><meta charset="utf-8"><title>online</title><pre></pre>
<script>
  const visitors = new Map()
  const source = new EventSource('/live?name=' + encodeURIComponent(prompt('Your name?')?.slice(0, 100) || 'guest'))
  source.onopen = () => visitors.clear()
  source.onmessage = ({ data }) => {
    for (const [name, at] of JSON.parse(data)) at.length > 0 ? visitors.set(name, at) : visitors.delete(name)
    const lines = [...visitors].map(([name, at]) => name + ' at ' + at.join(', '))
    document.querySelector('pre').textContent = lines.sort().join('\\n')
  }
</script>`

const server = createServer((request, response) => {
  const [, path, query] = /^([^?]*)(.*)/.exec(request.url)
  if (path !== '/live' || request.method !== 'GET') {
    response.writeHead(200, { 'content-type': 'text/html' }).end(html)
    return
  }
  try {
    const name = new URLSearchParams(query).get('name') ?? 'guest'
    if (!/^\P{Cc}{1,100}$/u.test(name)) throw new RangeError('name must have 1 to 100 printable characters')
    const leave = online.track(name)
    newPages.add(response.writeHead(200, { 'content-type': 'text/event-stream' }))
    // a response that waits behind another on its connection never emits 'close'
    request.socket.once('close', () => {
      pages.delete(response)
      newPages.delete(response)
      leave()
    })
  } catch (error) {
    response.writeHead(error instanceof RangeError ? 400 : 503, { 'content-type': 'text/plain' }).end(error.message)
  }
})

const peer = new Telepathine(Number(port), seeds, { cluster: 'online', server, stopOnSignals: { grace: 2_000 } })
const online = peer.presence('visitors')
for (const event of ['join', 'leave']) online.on(event, (name) => changed.add(name))
await peer.start().ready()
console.log(`the page is at http://${peer.name}/`)

// One message for all changes of a moment, however many visitors a dead server had.
peer.every(200, () => {
  if (changed.size > 0) send(pages, changed)
  if (newPages.size > 0) send(newPages, online.list().keys())
  for (const page of newPages) pages.add(page)
  changed.clear()
  newPages.clear()
})
// Only a write reveals a visitor whose network is gone.
peer.every(15_000, () => send(pages, []))

function send(receivers, names) {
  const visitors = [...names].map((name) => [name, [...new Set(online.get(name).map((entry) => entry.peer))]])
  const message = Buffer.from(`data: ${JSON.stringify(visitors)}\n\n`)
  for (const page of receivers) {
    // a browser that falls behind connects again, and gets the whole list
    if (page.writableLength > 4_000_000) page.req.socket.destroy()
    else page.write(message)
  }
}
