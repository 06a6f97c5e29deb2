// A thumbnail farm: one worker process per processor scales pictures, and workers on other machines can join.
//
//   node examples/thumbnails/farm.js                  creates sample pictures and their thumbnails, in ./pictures
//   node examples/thumbnails/farm.js photos           thumbnails of all photos/*.png, in photos/thumbnails
//   node examples/thumbnails/worker.js 0 :9000        one more worker while it runs
//
// To use several machines, give each process its own ADDRESS and the same NETWORK_KEY, from `npx telepathine keygen`.
//
// Each picture goes to the less busy of two random workers. The calls are `idempotent`, so if a worker dies, another
// gets its picture. Kill one to try it.
import { fork } from 'node:child_process'
import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { Telepathine } from 'telepathine'
import { Dispatcher } from 'telepathine/work'
import { encode } from './png.js'

const [folder = 'pictures'] = process.argv.slice(2)
const [address, port] = [process.env.ADDRESS ?? '127.0.0.1', Number(process.env.PORT ?? 9000)]
const network = process.env.NETWORK_KEY // Required if ADDRESS isn't loopback.

const pictures = await find(folder)
const peer = await new Telepathine(port, [], { address, network, cluster: 'thumbnails' }).start().ready()
const work = new Dispatcher(peer)
const workers = Array.from({ length: availableParallelism() }, () => {
  return fork(join(import.meta.dirname, 'worker.js'), ['0', peer.name])
})
await work.waitFor('thumbnail')
await mkdir(join(folder, 'thumbnails'), { recursive: true })

const began = Date.now()
const queue = pictures.values()
/** Two pictures per worker at a time: enough to keep all workers busy, with few pictures in memory. */
await Promise.all(Array.from({ length: 2 * workers.length }, async () => {
  for (const name of queue) {
    try {
      const picture = await readFile(join(folder, name))
      const { bytes, by } = await work.request('thumbnail', { picture, size: 128 }, { idempotent: true })
      await writeFile(join(folder, 'thumbnails', name), bytes)
      console.log(`${name}: ${picture.length} bytes, thumbnail ${bytes.length}, by ${by}`)
    } catch (error) {
      console.log(`${name}: ${error.message}`)
    }
  }
}))
console.log(`${pictures.length} pictures, ${workers.length} workers, ${Date.now() - began} ms`)

for (const worker of workers) worker.kill()
await peer.stop()

/** Returns the names of all pictures in a folder. Creates samples if there are none. */
async function find(folder) {
  await mkdir(folder, { recursive: true })
  const names = (await readdir(folder)).filter((name) => /\.png$/i.test(name))
  if (names.length > 0) return names
  const made = Array.from({ length: 12 }, (_, i) => `sample-${i + 1}.png`)
  for (const [i, name] of made.entries()) await writeFile(join(folder, name), encode(sample(i)))
  return made
}

/** Draws coloured rings, which differ for each `i`. */
function sample(i) {
  const [width, height] = [1200, 800]
  const data = Buffer.alloc(width * height * 4, 255)
  for (let y = 0; y < height; y++) {
    for (let x = 0; x < width; x++) {
      const d = Math.hypot(x - width / 2, y - height / 2) / (20 + i * 4)
      for (let c = 0; c < 3; c++) data[(y * width + x) * 4 + c] = 128 + 127 * Math.sin(d + i + c * 2)
    }
  }
  return { width, height, data }
}
