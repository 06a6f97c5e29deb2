export default { output: 'standalone', serverExternalPackages: ['telepathine'] }
