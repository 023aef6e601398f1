# Runs for each request. The body is on stdin, and what this prints is the response.
name=$(cat)
echo "Hello, ${name:-world}!"
