// Makes one call with Node's own HTTP/2, without HPACK's table, and prints the status of the response.
const http2 = require('http2');

const session = http2.connect(`http://${process.argv[2]}`, { settings: { headerTableSize: Number(process.argv[3]) } });
session.on('error', (error) => console.log(error.message));
const request = session.request({
  ':method': 'POST',
  ':path': '/Test/Single',
  'content-type': process.argv[4],
  te: 'trailers',
});
request.on('response', (headers) => headers[':status'] === 200 || console.log(`HTTP ${headers[':status']}`));
request.on('trailers', (headers) => console.log(headers['grpc-status']));
request.on('error', (error) => console.log(error.message));
request.on('close', () => session.close());
request.resume();
request.end(Buffer.from([0, 0, 0, 0, 1, 120]));
