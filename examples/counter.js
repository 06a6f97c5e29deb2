// A counter on a web page, shared by all peers. Run it in several shells, on one machine or more:
//
//   node examples/counter.js                          the first peer: open the page that it prints, and click
//   node examples/counter.js 9001 :9000               another peer: its page shows the same number
//
// Between machines, give each peer its address and the same key, from `npx telepathine keygen`:
//
//   NETWORK_KEY=… ADDRESS=10.0.0.2 node examples/counter.js 9000 10.0.0.1:9000
//
// Each peer counts its own clicks under a key that only it writes, and the page shows the sum. This is a grow-only
// counter, the simplest CRDT. No click gets lost, even if two peers count at the same time or the network is
// partitioned. Keys end with the process, so each peer also keeps its own count in a file.
import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { Telepathine } from 'telepathine'

const [port = '9000', ...seeds] = process.argv.slice(2)
const address = process.env.ADDRESS ?? '127.0.0.1'
const network = process.env.NETWORK_KEY // Required if ADDRESS isn't loopback.
const options = { address, network, cluster: 'counter', stopOnSignals: true }
const peer = await new Telepathine(Number(port), seeds, options).start().ready()

const file = `counter-${peer.port}.json`
let own = existsSync(file) ? JSON.parse(readFileSync(file, 'utf8')) : 0
const others = new Map()
const total = () => [...others.values()].reduce((sum, clicks) => sum + clicks, own)

peer.set('clicks', own)
// the map keeps the counts of peers that have stopped
peer.know('clicks', (who, clicks) => others.set(who, clicks))

function click() {
  // a kill or a full disk must not leave half a file
  writeFileSync(`${file}.new`, JSON.stringify(own + 1))
  renameSync(`${file}.new`, file)
  peer.set('clicks', ++own)
}

/** The number that each open page has. */
const pages = new Map()
// At most ten numbers a second, however fast the clicks come. A slow page skips some.
peer.every(100, () => {
  const number = total()
  for (const [page, shown] of pages) {
    if (shown === number || page.writableNeedDrain) continue
    pages.set(page, number)
    page.write(`data: ${number}\n\n`)
  }
})

const html = `<!doctype html><meta charset="utf-8"><title>counter</title>
<button style="font-size: 4rem; padding: 2rem 4rem"><output>…</output></button>
<script>
  new EventSource('/live').onmessage = ({ data }) => (document.querySelector('output').value = data)
  document.querySelector('button').onclick = () => fetch('/click', { method: 'POST' })
</script>`

const server = createServer((request, response) => {
  if (request.url === '/live') {
    pages.set(response.writeHead(200, { 'content-type': 'text/event-stream' }), undefined)
    request.socket.setKeepAlive(true, 15_000).once('close', () => pages.delete(response))
  } else if (request.url === '/click' && request.method === 'POST') {
    try {
      click()
      response.writeHead(204).end()
    } catch (error) {
      console.error(error.message)
      response.writeHead(503).end()
    }
  } else response.writeHead(200, { 'content-type': 'text/html' }).end(html)
})
server.listen(0, '127.0.0.1', () => {
  console.log(`${peer.name}: the page is at http://127.0.0.1:${server.address().port}/`)
})
