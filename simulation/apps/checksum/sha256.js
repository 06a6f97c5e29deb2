// Responds with the SHA-256 hash of a string, `{ text }`, or of a local file, `{ file }`. Files are streamed.
'use strict'
const { createHash } = require('node:crypto')
const { createReadStream } = require('node:fs')
const { pipeline } = require('node:stream/promises')

process.on('message', async ({ text, file }) => {
  const reply = process.send.forTask?.() ?? process.send.bind(process)
  const hash = createHash('sha256')
  let bytes = 0
  try {
    const source = file === undefined ? [Buffer.from(String(text))] : createReadStream(file)
    await pipeline(source, async (chunks) => {
      for await (const chunk of chunks) {
        bytes += chunk.length
        hash.update(chunk)
      }
    })
    reply({ bytes, sha256: hash.digest('hex') })
  } catch (error) {
    reply({ error: error.message })
  }
})
